//! A handle to a running scheduler.

use std::net::SocketAddr;

use tokio::task::{JoinError, JoinHandle, JoinSet};

use super::{Error, Program, Standby};
use crate::driver::{Driver, RunError};
use crate::leadership::Lease;
use crate::scheduler::{ExitMode, Stopper};

/// A running scheduler. Dropping the handle aborts it without a graceful shutdown. Tasks on agents keep running.
#[derive(Debug)]
pub struct Handle<P: Program> {
    remote: P::Remote,
    /// The program and its control port (its HTTP server), kept so that the process can return to standby. `None` after
    /// the scheduler has ended.
    standby: Option<Standby<P>>,
    stopper: Stopper,
    scheduler: JoinHandle<SchedulerResult<P::Error>>,
    /// The result of the finished scheduler, until [`Self::ended`] returns it.
    result: Option<Result<SchedulerResult<P::Error>, JoinError>>,
    background_tasks: JoinSet<()>,
}

/// The outcome of a leadership term, the period in which this process was the active scheduler.
#[derive(Debug)]
#[non_exhaustive]
pub enum Ended<P: Program> {
    /// The scheduler stopped itself, or was stopped through the [`Handle`].
    Stopped,
    /// Another process took over. This process can return to standby.
    Replaced(Standby<P>),
    /// The framework was removed while no scheduler was connected. The next term registers a new one.
    Removed(Standby<P>),
    /// A fatal error occurred.
    Failed(P::Error),
}

pub(super) type SchedulerResult<E> = Result<(), SchedulerExit<E>>;

#[derive(Debug)]
pub(super) enum SchedulerExit<E> {
    Runtime(Error),
    Program(E),
}

impl<P: Program> Handle<P> {
    pub(super) fn new(
        standby: Standby<P>,
        remote: P::Remote,
        stopper: Stopper,
        scheduler: JoinHandle<SchedulerResult<P::Error>>,
        background_tasks: JoinSet<()>,
    ) -> Self {
        Self {
            remote,
            standby: Some(standby),
            stopper,
            scheduler,
            result: None,
            background_tasks,
        }
    }

    pub(super) async fn notify_started(&mut self) -> Result<(), P::Error> {
        match &mut self.standby {
            Some(standby) => standby.notify_started(&self.remote).await,
            None => Ok(()),
        }
    }

    /// Returns the client for sending requests to the scheduler.
    pub fn remote(&self) -> &P::Remote {
        &self.remote
    }

    /// Returns the address of the control port.
    pub fn control(&self) -> SocketAddr {
        self.standby.as_ref().map_or(([0; 4], 0).into(), Standby::control)
    }

    /// Returns the running program.
    pub fn program(&self) -> Option<&P> {
        self.standby.as_ref().map(Standby::program)
    }

    /// Stops the scheduler. Tasks on agents keep running, and another process can take over.
    ///
    /// # Errors
    /// Fails if the scheduler does not stop cleanly.
    pub async fn stop(self) -> Result<(), P::Error> {
        self.stopper.stop();
        self.wait().await
    }

    /// Removes the framework and kills all its tasks.
    ///
    /// # Errors
    /// Fails if the scheduler does not stop cleanly.
    pub async fn teardown(self) -> Result<(), P::Error> {
        self.stopper.teardown();
        self.wait().await
    }

    /// Aborts the scheduler immediately, like `kill -9`. Tasks on agents keep running.
    pub fn abort(&mut self) {
        self.scheduler.abort();
        self.background_tasks.abort_all();
        self.standby.iter().for_each(|standby| standby.listener.abort());
    }

    /// Waits for the scheduler to end.
    ///
    /// # Errors
    /// Fails if it ended unexpectedly.
    pub async fn wait(mut self) -> Result<(), P::Error> {
        match self.ended().await {
            Ended::Stopped => Ok(()),
            Ended::Replaced(_) => Err(Error::Replaced.into()),
            Ended::Removed(_) => Err(Error::Removed.into()),
            Ended::Failed(error) => Err(error),
        }
    }

    /// Like [`wait`](Self::wait), but returns the [`Standby`] if the program can run for another term. Cancel safe.
    pub async fn ended(&mut self) -> Ended<P> {
        if self.result.is_none() {
            self.result = Some((&mut self.scheduler).await);
        }
        self.background_tasks.shutdown().await;
        let end = match self.result.take() {
            None | Some(Ok(Ok(()))) => return Ended::Stopped,
            Some(Ok(Err(end))) => end,
            Some(Err(error)) => return Ended::Failed(Error::Failed(error).into()),
        };
        // Hold requests until the active process is known again.
        self.standby.iter().for_each(|standby| standby.listener.pause());
        match (end, self.standby.take()) {
            (SchedulerExit::Runtime(Error::Replaced), Some(standby)) => Ended::Replaced(standby),
            (SchedulerExit::Runtime(Error::Removed), Some(mut standby)) => {
                standby.is_new_framework = true;
                Ended::Removed(standby)
            }
            (SchedulerExit::Runtime(error), _) => Ended::Failed(error.into()),
            (SchedulerExit::Program(error), _) => Ended::Failed(error),
        }
    }
}

impl<P: Program> Drop for Handle<P> {
    fn drop(&mut self) {
        self.scheduler.abort();
    }
}

/// Runs a scheduler until it stops or loses its lease.
pub(super) async fn drive<P: Program>(
    mut driver: Driver<P::Scheduler>,
    mut lease: Option<Lease>,
) -> SchedulerResult<P::Error> {
    driver.fence = lease.as_ref().map(Lease::fence);
    let renewal = async {
        match &mut lease {
            Some(lease) => lease.keep().await,
            None => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = driver.run_to_end() => ended,
        () = renewal => return Err(SchedulerExit::Runtime(Error::Replaced)),
    };
    match ended {
        Ok((_, ExitMode::StepDown)) => return Err(SchedulerExit::Runtime(Error::Replaced)),
        Ok((scheduler, ExitMode::Teardown)) => P::torn_down(scheduler).await.map_err(SchedulerExit::Program)?,
        Ok((_, ExitMode::Stop)) => {}
        Err(error) => return Err(SchedulerExit::Runtime(classify(error, lease.is_some()))),
    }
    if let Some(lease) = lease
        && let Err(error) = lease.release().await
    {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "failed to release the lease; standbys take over when it expires"
        );
    }
    Ok(())
}

fn classify(error: RunError, has_election: bool) -> Error {
    match (&error, error.is_removed()) {
        (RunError::Rejected(_), true) => Error::Removed,
        // The master ends the older of two subscriptions. This process returns to standby, and may be elected again.
        (RunError::Ended(why), false) if has_election => {
            tracing::warn!(why, "another scheduler has taken over the subscription");
            Error::Replaced
        }
        // The framework was torn down deliberately, so do not register a new one.
        _ => Error::Run(error),
    }
}
