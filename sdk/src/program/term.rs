//! What a program is handed when it is its turn.

use std::error::Error;
use std::net::SocketAddr;

use axum::Router;
use tokio::task::JoinSet;

use super::Config;
use crate::framework::Framework;
use crate::leadership::Fence;
use crate::masters::Masters;
use crate::scheduler::Options;
use crate::state::{State, StateError};

/// The turn of a process that is the active one now. It ends with its scheduler.
#[derive(Debug)]
pub struct LeadershipTerm {
    pub(super) config: Config,
    pub(super) control: SocketAddr,
    pub(super) state: State,
    pub(super) fence: Fence,
    pub(super) is_new_framework: bool,
    pub(super) router: Router,
    pub(super) open: Vec<&'static str>,
    pub(super) beside: JoinSet<()>,
}

impl LeadershipTerm {
    /// The masters of the cluster.
    pub fn masters(&self) -> &Masters {
        &self.config.masters
    }

    /// Where the facts are that earlier processes kept, and where this one keeps its own.
    ///
    /// The keys `leader` and `framework-id` are in use.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// What tells whether this process is still the active one. To be asked after a write and before it is acted on, where two
    /// processes must not do the same.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Whether the framework of the process before was removed: its tasks have ended, and a new framework begins.
    pub fn is_new_framework(&self) -> bool {
        self.is_new_framework
    }

    /// The former name of [`is_new_framework`](Self::is_new_framework).
    #[deprecated(note = "renamed to `is_new_framework`")]
    pub fn is_anew(&self) -> bool {
        self.is_new_framework
    }

    /// What the framework says of itself.
    pub fn framework(&self) -> Framework {
        self.config.framework(self.control)
    }

    /// How to run the scheduler. The id of the framework is kept with its facts.
    pub fn options(&self) -> Options {
        Options::new(self.config.masters.clone(), self.framework()).keep_id(&self.config.namespace)
    }

    /// Answers at the control port during this turn, and requests that come through the masters. Without it, `GET /health` is answered with 200.
    ///
    /// In a closed cluster callers of the control port need a credential. The port and the masters authorize a request by the same
    /// rule, and handlers get the same [`Caller`](crate::Caller).
    pub fn answer(&mut self, router: Router) {
        self.router = router;
    }

    /// Lets callers on this host ask at this path, and below it, without a credential, also in a closed cluster. `/health` and `/metrics` are
    /// open without that.
    pub fn open(&mut self, path: &'static str) {
        self.open.push(path);
    }

    /// Runs something beside the scheduler, and ends it with the scheduler.
    pub fn spawn(&mut self, beside: impl Future<Output = ()> + Send + 'static) {
        self.beside.spawn(beside);
    }
}

/// Calls the masters' state again for as long as no master answers. Only for what may be done twice.
///
/// # Errors
/// All others.
pub async fn retry_while_unavailable<T, E, F>(attempt: impl Fn() -> F) -> Result<T, E>
where
    E: Error + 'static,
    F: Future<Output = Result<T, E>>,
{
    loop {
        match attempt().await {
            Err(error) if is_unavailable(&error) => {
                tracing::warn!(error = &error as &dyn Error, "waiting for a leading master");
            }
            answered => return answered,
        }
    }
}

/// Whether an error comes of masters that did not answer in time.
fn is_unavailable(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(StateError::Unavailable(_) | StateError::Unknown(_)) => true,
        _ => error.source().is_some_and(is_unavailable),
    }
}
