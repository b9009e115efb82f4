//! The context that a program receives when it is elected.

use std::error::Error;
use std::net::SocketAddr;

use axum::Router;
use tokio::task::JoinSet;

use super::Config;
use crate::attempts::{Attempts, LoadError};
use crate::fenced_store::Layout;
use crate::framework::Framework;
use crate::leadership::Fence;
use crate::masters::Masters;
use crate::restore::WriteCache;
use crate::scheduler::Options;
use crate::state::{Entry, State, StateError};

/// A leadership term: one period in which this process is the active scheduler. The term ends when the scheduler stops.
#[derive(Debug)]
pub struct LeadershipTerm {
    pub(super) config: Config,
    pub(super) control: SocketAddr,
    pub(super) state: State,
    pub(super) fence: Fence,
    pub(super) write_cache: WriteCache,
    pub(super) is_new_framework: bool,
    pub(super) requires_tls: bool,
    pub(super) router: Router,
    pub(super) open_paths: Vec<&'static str>,
    pub(super) background_tasks: JoinSet<()>,
}

impl LeadershipTerm {
    /// Returns the masters of the cluster.
    pub fn masters(&self) -> &Masters {
        &self.config.masters
    }

    /// Returns the program's namespace in the masters' key-value store. Earlier active schedulers used the same
    /// namespace.
    ///
    /// The keys `leader`, `framework-id` and `control-tls` are reserved, and so is the prefix `sdk-attempts/`.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Loads the [attempts](crate::attempts) of earlier processes, and the entries whose keys start with one of
    /// `prefixes`. Waits while no master leads. Call it once in each term.
    ///
    /// Pass the attempts to [`Driver::with_attempts`](crate::Driver::with_attempts), and write your keys to their
    /// [store](Attempts::store).
    ///
    /// # Errors
    /// Another process has taken over, or the state cannot be read.
    pub async fn load(&self, prefixes: &'static [&'static str]) -> Result<(Attempts, Vec<Entry>), LoadError> {
        let layout = Layout::claiming(prefixes);
        let open = || Attempts::open(self.state.clone(), self.fence.clone(), self.write_cache.clone(), layout);
        retry_while_unavailable(open).await
    }

    /// Returns a fence, which checks whether this process is still the active scheduler. For an action that must not
    /// happen twice, first record it in the state, then check the fence, and only then act.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns true if the previous framework was removed with its tasks, so that this term registers a new one.
    ///
    /// A removal before this process started is detected only with [`Config::takes_turns`], which is the default.
    pub fn is_new_framework(&self) -> bool {
        self.is_new_framework
    }

    /// Returns true if, at the start of this term, the control port refuses tokens from other hosts without TLS. See
    /// [`Config::allow_plaintext`].
    pub fn requires_tls(&self) -> bool {
        self.requires_tls
    }

    /// Returns the framework described by the configuration.
    pub fn framework(&self) -> Framework {
        self.config.framework(self.control)
    }

    /// Returns the driver options. They store the framework id in the program's namespace.
    pub fn options(&self) -> Options {
        Options::new(self.config.masters.clone(), self.framework()).keep_id(&self.config.namespace)
    }

    /// Sets the router for the control port and for requests forwarded by the masters, for this term. The default
    /// router answers `GET /health` with 200.
    ///
    /// If the cluster requires authentication, so does the control port. It authorizes requests like the masters do,
    /// and handlers get the same [`Caller`](crate::Caller).
    pub fn answer(&mut self, router: Router) {
        self.router = router;
    }

    /// Opens a path and everything below it to unauthenticated callers on this host, even if the cluster requires
    /// authentication. `/health` and `/metrics` are always open.
    pub fn open(&mut self, path: &'static str) {
        self.open_paths.push(path);
    }

    /// Spawns a Tokio task that is aborted when the term ends.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.background_tasks.spawn(task);
    }
}

/// Retries a framework state operation for as long as no master responds. The operation must be idempotent.
///
/// # Errors
/// Returns the first error that is not caused by unavailable masters.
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
            result => return result,
        }
    }
}

/// Returns true if the error was caused by a master timeout.
fn is_unavailable(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(StateError::Unavailable(_) | StateError::Unknown(_)) => true,
        _ => error.source().is_some_and(is_unavailable),
    }
}
