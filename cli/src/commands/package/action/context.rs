//! The installation that steps act on, and the failure of a step.

use std::path::PathBuf;

use proffer_control_api::services::ServiceStatus;
use tokio::sync::watch;

use crate::commands::exec::Signals;
use crate::commands::package::installation::Installation;
use crate::commands::service::status;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

pub(super) struct Context<'a> {
    pub(super) scheduler: &'a SchedulerArgs,
    pub(super) client: &'a SchedulerClient,
    pub(super) name: &'a str,
    pub(super) role: &'a str,
    /// The id of the scheduler's framework.
    pub(super) framework: String,
    pub(super) token_file: Option<PathBuf>,
    pub(super) allows_new_privileges: bool,
    /// Gets the reason if the action loses its lock.
    pub(super) lock_loss: watch::Receiver<String>,
}

/// The events that stop the current step.
pub(super) struct Interruptions {
    pub(super) signals: Signals,
    pub(super) lock_loss: watch::Receiver<String>,
}

/// A failed step. Unlike a [`Failure`], it can have any exit code.
#[derive(Debug)]
pub(super) struct StepFailure {
    pub(super) code: u8,
    pub(super) message: String,
}

impl Context<'_> {
    /// Returns the current status of a service. This is the only way from a step's text to a task, and it fails for a
    /// service outside the installation.
    pub(super) async fn service(&self, id: &str) -> Result<ServiceStatus, Failure> {
        let service = status(self.client, id).await?;
        self.check_own(&service).map(|()| service)
    }

    pub(super) fn check_own(&self, service: &ServiceStatus) -> Result<(), Failure> {
        let is_own = Installation::name_of(service) == Some(self.name) && service.role == self.role;
        if !is_own || service.removed {
            return Err(foreign_service(self.name, &service.spec.id));
        }
        Ok(())
    }
}

pub(super) fn foreign_service(installation: &str, id: &str) -> Failure {
    Failure::rejected(format!(
        "a step names `{id}`, which is not a service of `{installation}`"
    ))
}

impl From<Failure> for StepFailure {
    fn from(failure: Failure) -> Self {
        Self {
            code: failure.kind.code(),
            message: failure.message,
        }
    }
}

/// Drops the work if an interruption arrives, or has arrived since the last call.
pub(super) async fn unless_interrupted<T, E: Into<StepFailure>>(
    Interruptions { signals, lock_loss }: &mut Interruptions,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, StepFailure> {
    tokio::select! {
        biased;
        signal = signals.next() => Err(StepFailure {
            code: 128 + signal as u8,
            message: "interrupted".to_owned(),
        }),
        Ok(()) = lock_loss.changed() => Err(Failure::failed(&*lock_loss.borrow()).into()),
        result = work => result.map_err(Into::into),
    }
}
