//! Reports why the command's task cannot be placed yet.

use std::time::Duration;

use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::response::Explain;
use proffer_proto::v1::master::response::explain::Reason;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_sdk::operator::OperatorClient;
use tokio::time::Instant;

use super::constraints::Constraints;
use crate::commands::session::stdio::warn;
use crate::commands::{ClusterArgs, resources, why};
use crate::exit::Failure;

/// Delay before the first report, because most tasks are placed at once.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
/// Interval at which the masters are asked for the reason.
const INTERVAL: Duration = Duration::from_secs(1);

/// Polls the masters for the reason of a pending launch, and prints it when it changes.
pub(super) struct PendingReporter<'a> {
    cluster: &'a ClusterArgs,
    operator: OperatorClient,
    constraints: Constraints,
    framework_id: Option<FrameworkId>,
    next_poll: Instant,
    last_reported: Option<String>,
}

impl<'a> PendingReporter<'a> {
    pub(super) fn new(cluster: &'a ClusterArgs, constraints: Constraints) -> Self {
        PendingReporter {
            cluster,
            operator: cluster.operator(),
            constraints,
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
                Some(id) => self.operator.explain(Some(id.clone()), None).await.map(Some),
                None => self.operator.get_master().await.map(|_| None),
            };
            match response {
                Ok(Some(explained)) => {
                    let unmet = self.unmet_constraint().await;
                    self.report(unmet.unwrap_or_else(|| reason(&explained)));
                }
                Ok(None) => {}
                Err(error) if self.framework_id.is_none() => return self.cluster.failure(error),
                Err(_) => self.report("a leading master".into()),
            }
            self.next_poll = Instant::now() + INTERVAL;
        }
    }

    async fn unmet_constraint(&mut self) -> Option<String> {
        if self.constraints == Constraints::default() {
            return None;
        }
        let agents = self.operator.get_agents().await.ok()?.agents;
        self.constraints.unmet(&agents).filter(|_| !agents.is_empty())
    }

    fn report(&mut self, reason_text: String) {
        if self.last_reported.as_ref() != Some(&reason_text) {
            warn(format_args!("waiting for {reason_text}"));
            self.last_reported = Some(reason_text);
        }
    }
}

/// Explains why no offer fits.
pub(crate) fn reason(explained: &Explain) -> String {
    let reasons = explained.claims.iter().flat_map(|claim| &claim.reasons);
    let reasons: Vec<String> = reasons
        .map(|reason| {
            let agents = match reason.agents {
                1 => "1 agent".to_owned(),
                agents => format!("{agents} agents"),
            };
            let largest = match resources::field(&reason.largest).to_string() {
                free if free.is_empty() => free,
                free => format!(" (free: {free})"),
            };
            format!("{agents}: {}{largest}", detail(reason))
        })
        .collect();
    match reasons.is_empty() {
        true => "an agent: none has joined the cluster".to_owned(),
        false => format!("resources; {}", reasons.join("; ")),
    }
}

/// Describes a reason without its countdowns, which would change the text and print a new line every second.
fn detail(reason: &Reason) -> String {
    match reason.kind() {
        Kind::Constraints => "an attribute does not match".to_owned(),
        Kind::Filtered => "a required port, attribute or network is not on offer".to_owned(),
        _ => {
            let mut reason = reason.clone();
            reason.until = None;
            for holder in &mut reason.holders {
                (holder.since, holder.until) = (None, None);
            }
            why::detail(&reason)
        }
    }
}
