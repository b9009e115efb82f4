//! Reports why the command's task cannot be placed yet.

use std::time::Duration;

use proffer_proto::v1::FrameworkId;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::wait_reason::ClusterSnapshot;
use tokio::time::Instant;

use super::requirements::Requirements;
use crate::commands::ClusterArgs;
use crate::commands::session::stdio::warn;
use crate::exit::Failure;

/// Delay before the first report, because most tasks are placed at once.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
/// Interval at which the masters are asked for the reason.
const INTERVAL: Duration = Duration::from_secs(1);

/// Polls the masters for the reason of a pending launch, and prints it when it changes.
pub(super) struct PendingReporter<'a> {
    cluster: &'a ClusterArgs,
    operator: OperatorClient,
    requirements: Requirements,
    framework_id: Option<FrameworkId>,
    next_poll: Instant,
    last_reported: Option<String>,
}

impl<'a> PendingReporter<'a> {
    pub(super) fn new(cluster: &'a ClusterArgs, requirements: Requirements) -> Self {
        PendingReporter {
            cluster,
            operator: cluster.operator(),
            requirements,
            framework_id: None,
            next_poll: Instant::now() + INITIAL_DELAY,
            last_reported: None,
        }
    }

    /// Sets the framework to ask about.
    pub(super) fn subscribed(&mut self, framework_id: FrameworkId) {
        self.framework_id = Some(framework_id);
    }

    /// Prints the reason whenever it changes. Returns only if no master can be reached before the framework has
    /// subscribed.
    pub(super) async fn explain(&mut self) -> Failure {
        loop {
            tokio::time::sleep_until(self.next_poll).await;
            let response = match &self.framework_id {
                Some(id) => ClusterSnapshot::fetch(&mut self.operator, Some(id)).await.map(Some),
                None => self.operator.get_master().await.map(|_| None),
            };
            match response {
                Ok(Some(cluster)) => self.report(self.requirements.explain(&cluster)),
                Ok(None) => {}
                Err(error) if self.framework_id.is_none() => return self.cluster.failure(error),
                Err(error) if error.is_rejection() => self.report("waiting for resources".into()),
                Err(_) => self.report("waiting for a leading master".into()),
            }
            self.next_poll = Instant::now() + INTERVAL;
        }
    }

    fn report(&mut self, message: String) {
        if self.last_reported.as_ref() != Some(&message) {
            warn(&message);
            self.last_reported = Some(message);
        }
    }
}
