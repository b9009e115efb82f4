//! A running scheduler, and how it ends.

use std::net::SocketAddr;

use tokio::task::{JoinError, JoinHandle, JoinSet};

use super::{Error, Program, Standby};
use crate::driver::{Driver, RunError};
use crate::leadership::Lease;
use crate::scheduler::{ExitMode, Stopper};

/// A running scheduler. Dropping it ends the scheduler as `kill -9` does: its tasks go on.
#[derive(Debug)]
pub struct Handle<P: Program> {
    remote: P::Remote,
    /// Present until the scheduler has ended.
    standby: Option<Standby<P>>,
    stopper: Stopper,
    scheduler: JoinHandle<SchedulerResult<P::Error>>,
    /// How it ended, until that was told.
    end: Option<Result<SchedulerResult<P::Error>, JoinError>>,
    beside: JoinSet<()>,
}

/// How a turn ended.
#[derive(Debug)]
#[non_exhaustive]
pub enum Ended<P: Program> {
    /// At the wish of the scheduler, or of the [`Handle`].
    Stopped,
    /// Another process is the active one now. This one may stand by.
    Replaced(Standby<P>),
    /// The framework was removed while no scheduler of it was connected. The next turn begins a new one.
    Removed(Standby<P>),
    /// It cannot go on.
    Failed(P::Error),
}

/// What a scheduler leaves when it has ended.
pub(super) type SchedulerResult<E> = Result<(), SchedulerExit<E>>;

/// Why a scheduler ended without being asked to.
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
        beside: JoinSet<()>,
    ) -> Self {
        Self {
            remote,
            standby: Some(standby),
            stopper,
            scheduler,
            end: None,
            beside,
        }
    }

    pub(super) async fn begun(&mut self) -> Result<(), P::Error> {
        match &mut self.standby {
            Some(standby) => standby.begun(&self.remote).await,
            None => Ok(()),
        }
    }

    /// What requests are made with.
    pub fn remote(&self) -> &P::Remote {
        &self.remote
    }

    /// Where the control port listens.
    pub fn control(&self) -> SocketAddr {
        self.standby.as_ref().map_or(([0; 4], 0).into(), Standby::control)
    }

    /// The program that runs.
    pub fn program(&self) -> Option<&P> {
        self.standby.as_ref().map(Standby::program)
    }

    /// Ends the scheduler; its tasks go on, and another process may take over.
    ///
    /// # Errors
    /// It did not end as it should.
    pub async fn stop(self) -> Result<(), P::Error> {
        self.stopper.stop();
        self.wait().await
    }

    /// Ends the framework with all its tasks.
    ///
    /// # Errors
    /// It did not end as it should.
    pub async fn teardown(self) -> Result<(), P::Error> {
        self.stopper.teardown();
        self.wait().await
    }

    /// Ends the scheduler at once and without a word, as `kill -9` does; its tasks go on.
    pub fn abort(&mut self) {
        self.scheduler.abort();
        self.beside.abort_all();
        self.standby.iter().for_each(|standby| standby.listener.abort());
    }

    /// Waits for the end of the scheduler.
    ///
    /// # Errors
    /// It ended without being asked to.
    pub async fn wait(mut self) -> Result<(), P::Error> {
        match self.ended().await {
            Ended::Stopped => Ok(()),
            Ended::Replaced(_) => Err(Error::Replaced.into()),
            Ended::Removed(_) => Err(Error::Removed.into()),
            Ended::Failed(error) => Err(error),
        }
    }

    /// The same; also gives back the seat of a program that may have another turn. The future may be dropped and made again, until it has
    /// told how the scheduler ended.
    pub async fn ended(&mut self) -> Ended<P> {
        if self.end.is_none() {
            self.end = Some((&mut self.scheduler).await);
        }
        self.beside.shutdown().await;
        let end = match self.end.take() {
            None | Some(Ok(Ok(()))) => return Ended::Stopped,
            Some(Ok(Err(end))) => end,
            Some(Err(error)) => return Ended::Failed(Error::Failed(error).into()),
        };
        // Whoever asks waits until it is known again which process is the active one.
        self.standby.iter().for_each(|standby| standby.listener.close());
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

/// Runs a scheduler for as long as its process is the active one.
pub(super) async fn drive<P: Program>(
    driver: Driver<P::Scheduler>,
    mut lease: Option<Lease>,
) -> SchedulerResult<P::Error> {
    let kept = async {
        match &mut lease {
            Some(lease) => lease.keep().await,
            None => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = driver.run_to_end() => ended,
        () = kept => return Err(SchedulerExit::Runtime(Error::Replaced)),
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

/// What the refusal of a master means.
fn classify(error: RunError, takes_turns: bool) -> Error {
    match (&error, error.is_removed()) {
        (RunError::Rejected(_), true) => Error::Removed,
        // The master tells the older of two schedulers that it was replaced. Where it was not, it is named still, and begins again.
        (RunError::Ended(why), false) if takes_turns => {
            tracing::warn!(why, "another scheduler has taken over the subscription");
            Error::Replaced
        }
        // Somebody has torn down the framework of a scheduler at work, and does not want it back at once.
        _ => Error::Run(error),
    }
}
