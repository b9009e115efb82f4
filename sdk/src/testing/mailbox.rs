//! The calls that a fake master or agent has received, for tests that wait for one type of call at a time.

use std::fmt::Debug;
use std::time::Duration;

use tokio::sync::mpsc;

/// How long an expected call may take on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Mailbox<C> {
    calls: mpsc::UnboundedReceiver<C>,
    /// Calls that arrived while the test was waiting for others.
    unmatched: Vec<C>,
}

impl<C: Debug> Mailbox<C> {
    pub(super) fn new(calls: mpsc::UnboundedReceiver<C>) -> Self {
        Mailbox {
            calls,
            unmatched: Vec::new(),
        }
    }

    /// Waits for a matching call, and keeps the others. `kind` is used in the panic message.
    pub(super) async fn next(&mut self, kind: &str, wanted: impl Fn(&C) -> bool) -> C {
        if let Some(index) = self.unmatched.iter().position(&wanted) {
            return self.unmatched.remove(index);
        }
        let wait = async {
            loop {
                let call = self.calls.recv().await.expect("the fake server outlives its mailbox");
                if wanted(&call) {
                    return call;
                }
                self.unmatched.push(call);
            }
        };
        match tokio::time::timeout(CALL_TIMEOUT, wait).await {
            Ok(call) => call,
            Err(_) => panic!(
                "timed out waiting for a {kind} call; other calls received: {:#?}",
                self.unmatched
            ),
        }
    }

    /// Takes the matching calls that have already arrived.
    pub(super) fn take_received(&mut self, wanted: impl Fn(&C) -> bool) -> Vec<C> {
        while let Ok(call) = self.calls.try_recv() {
            self.unmatched.push(call);
        }
        let (found, others) = self.unmatched.drain(..).partition(wanted);
        self.unmatched = others;
        found
    }
}
