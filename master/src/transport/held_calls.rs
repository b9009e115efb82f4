//! Middleware that holds calls during an election, so that callers need not poll for the new leader.
//!
//! A call that needs the leader waits while this master knows no leader. Afterwards the call is served, forwarded or
//! redirected as usual. The timeout runs from the loss of the leader, not from the call's arrival, so a master that
//! stays without a quorum soon stops holding calls.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use proffer_master_core::access::is_held;
use tokio::sync::{Semaphore, watch};

/// The timeout for held calls, from the loss of the leader. It is far below the response timeouts of clients.
const HOLD_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of held calls. Further calls are not held.
const HELD_MAX: usize = 4096;

/// The middleware's state.
#[derive(Debug, Clone)]
pub(super) struct HeldCalls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    leader: watch::Receiver<Option<String>>,
    /// True if this master has been without a known leader for at least [`HOLD_TIMEOUT`].
    timed_out: watch::Receiver<bool>,
    permits: Semaphore,
}

impl HeldCalls {
    /// Spawns a Tokio task as a timer. It stops when the leader's sender is dropped.
    pub(super) fn start(leader: watch::Receiver<Option<String>>) -> Self {
        let (sender, timed_out) = watch::channel(false);
        tokio::spawn(time_elections(leader.clone(), sender));
        Self(Arc::new(Inner {
            leader,
            timed_out,
            permits: Semaphore::new(HELD_MAX),
        }))
    }

    async fn wait_for_leader(&self) {
        if self.0.leader.borrow().is_some() {
            return;
        }
        let Ok(_permit) = self.0.permits.try_acquire() else {
            return;
        };
        let (mut leader, mut timed_out) = (self.0.leader.clone(), self.0.timed_out.clone());
        // An error means that the master is stopping, which the handler reports.
        tokio::select! {
            _ = leader.wait_for(Option::is_some) => {}
            _ = timed_out.wait_for(|timed_out| *timed_out) => {}
        }
    }
}

pub(super) async fn hold(State(held): State<HeldCalls>, request: Request, next: Next) -> Response {
    if needs_leader(request.uri().path()) {
        held.wait_for_leader().await;
    }
    next.run(request).await
}

pub(super) fn needs_leader(path: &str) -> bool {
    path.strip_prefix("/master").unwrap_or(path).starts_with("/api/v1") || is_held(path)
}

async fn time_elections(mut leader: watch::Receiver<Option<String>>, timed_out: watch::Sender<bool>) {
    loop {
        let is_leaderless = leader.borrow_and_update().is_none();
        timed_out.send_replace(false);
        let changed = tokio::select! {
            changed = leader.changed() => changed,
            () = tokio::time::sleep(HOLD_TIMEOUT), if is_leaderless => {
                timed_out.send_replace(true);
                leader.changed().await
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proffer_master_core::access::method;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_until_a_leader_is_known() {
        let (leader, receiver) = watch::channel(Some("a:1".to_owned()));
        let held = HeldCalls::start(receiver);
        sleep(HOLD_TIMEOUT * 2).await;
        assert!(held.wait_for_leader().now_or_never().is_some());
        leader.send_replace(None);
        let mut call = Box::pin(held.wait_for_leader());
        sleep(HOLD_TIMEOUT / 2).await;
        assert!((&mut call).now_or_never().is_none());
        leader.send_replace(Some("b:1".to_owned()));
        assert!(call.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_runs_from_each_loss_of_the_leader() {
        let (leader, receiver) = watch::channel(None);
        let held = HeldCalls::start(receiver);
        for _ in 0..2 {
            let lost = Instant::now();
            sleep(HOLD_TIMEOUT / 2).await;
            held.wait_for_leader().await;
            assert_eq!(lost.elapsed(), HOLD_TIMEOUT);
            assert!(held.wait_for_leader().now_or_never().is_some(), "there is no quorum");
            leader.send_replace(Some("a:1".to_owned()));
            sleep(HOLD_TIMEOUT).await;
            leader.send_replace(None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_past_the_limit_are_not_held_and_shutdown_releases_the_others() {
        let (leader, receiver) = watch::channel(None);
        let held = HeldCalls::start(receiver);
        let mut calls: Vec<_> = (0..HELD_MAX).map(|_| Box::pin(held.wait_for_leader())).collect();
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        assert!(held.wait_for_leader().now_or_never().is_some());
        drop(leader);
        let stopped = Instant::now();
        for call in calls {
            call.await;
        }
        assert!(stopped.elapsed().is_zero());
    }

    #[test]
    fn health_checks_and_raft_are_never_held() {
        for name in [
            "Access/Submit",
            "AgentLink/Attach",
            "Backups/Take",
            "Joining/Join",
            "Keys/Rotate",
            "Masters/Add",
            "Masters/Remove",
            "Masters/Transfer",
            "Operator/Submit",
            "Operator/Subscribe",
            "Scheduler/Subscribe",
            "State/Submit",
            "State/SubmitMany",
            "State/Watch",
        ] {
            let path = format!("/proffer.api.v1.{name}");
            assert!(method(&path).is_some() && needs_leader(&path), "{path}");
        }
        assert!(needs_leader("/api/v1/scheduler") && needs_leader("/master/api/v1"));
        let local = ["/health", "/master/readyz", "/livez", "/metrics", "/ui/"];
        let group = ["/proffer.api.v1.Masters/List", "/proffer.api.v1.Raft/Deliver"];
        assert!(!local.into_iter().chain(group).any(needs_leader));
    }
}
