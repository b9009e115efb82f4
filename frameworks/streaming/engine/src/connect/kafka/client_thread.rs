//! The threads on which the Kafka client library runs, each with its own runtime.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Runtime};

use crate::connect::ConnectError;

/// The outcome of starting a thread and connecting it to Kafka.
pub(super) type StartResult = Result<(), ConnectError>;

/// Starts a thread that calls `run`, which reports on the returned channel whether it has connected. `role` names the
/// thread in errors.
pub(super) fn spawn(
    name: &str,
    role: &'static str,
    run: impl FnOnce(&Runtime, &mpsc::Sender<StartResult>) + Send + 'static,
) -> Result<(JoinHandle<()>, mpsc::Receiver<StartResult>), ConnectError> {
    let (sender, started) = mpsc::channel();
    let failed = move |object: &str| format!("failed to start the Kafka {role} {object}");
    let main = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            run(&runtime, &sender);
            // Do not wait for pending DNS lookups.
            runtime.shutdown_background();
        }
        Err(error) => drop(sender.send(Err(ConnectError::permanent(failed("runtime"), error)))),
    };
    let thread = thread::Builder::new().name(name.to_owned()).spawn(main);
    let thread = thread.map_err(|error| ConnectError::retriable(failed("thread"), error))?;
    Ok((thread, started))
}
