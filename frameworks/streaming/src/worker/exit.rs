//! The panic hook, which turns a panic into an exit code.
//!
//! The communication threads of timely, the dataflow runtime, panic when a peer is lost. The process cannot recover
//! from that, because timely would wait for the peer forever. The hook therefore exits at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;

use super::event_loop::Input;
use crate::report::Exit;

/// The time allowed for reporting a panic to the masters.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// True once this worker has finished or is exiting, so that peers may exit.
static PEERS_MAY_EXIT: AtomicBool = AtomicBool::new(false);

/// From now on, the exit of a peer is not a failure.
pub(super) fn expect_peer_exits() {
    PEERS_MAY_EXIT.store(true, Ordering::Release);
}

/// Installs a hook that exits the process at the first panic of any thread. If the panic is not on the main thread, the
/// hook first sends it to the event loop, which reports it to the masters.
pub(super) fn install_panic_hook(input_tx: mpsc::UnboundedSender<Input>) {
    let main_thread = thread::current().id();
    std::panic::set_hook(Box::new(move |info| {
        let message = info.payload_as_str().unwrap_or("panic");
        // timely documents this message prefix as stable, so that applications can match it.
        if message.starts_with("timely communication error:") {
            if PEERS_MAY_EXIT.load(Ordering::Acquire) {
                loop {
                    thread::park();
                }
            }
            tracing::warn!(
                cause = message,
                "lost the connection to another worker; exiting so that the job can restart"
            );
            exit_process(Exit::PeerLost);
        }
        let at = info.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(cause = message, at, "worker panicked; exiting");
        if thread::current().id() != main_thread {
            let _ = input_tx.send(Input::Panicked(format!("{message}, at {at}")));
            thread::sleep(REPORT_TIMEOUT);
        }
        exit_process(Exit::Defect);
    }));
}

/// Exits the process immediately.
fn exit_process(exit: Exit) -> ! {
    std::process::exit(i32::from(exit.code()));
}
