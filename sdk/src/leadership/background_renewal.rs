//! Lease renewal on a separate thread, which continues while the scheduler's own runtime is blocked.

use std::io;

use tokio::sync::oneshot;

use super::Lease;
use crate::masters::Masters;
use crate::state::State;

/// Renews a lease until it is dropped, or until another scheduler has taken over.
#[derive(Debug)]
pub(crate) struct BackgroundRenewal {
    _stop: oneshot::Sender<()>,
}

impl BackgroundRenewal {
    pub(crate) fn start(lease: &Lease, masters: Masters) -> io::Result<Self> {
        let mut lease = Lease {
            // The lease's own connection is driven by the runtime that may block.
            state: State::of(masters, lease.state.namespace()),
            me: lease.me.clone(),
            version: lease.version,
        };
        let (stop, stopped) = oneshot::channel();
        let renew = async move {
            tokio::select! {
                () = lease.keep() => {}
                _ = stopped => {}
            }
        };
        std::thread::Builder::new().name("lease".to_owned()).spawn(|| {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(renew),
                Err(error) => tracing::warn!(%error, "failed to start renewing the scheduler's lease"),
            }
        })?;
        Ok(Self { _stop: stop })
    }
}
