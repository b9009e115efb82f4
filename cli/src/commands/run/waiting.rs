//! Says what the command waits for while there is no place for it.

use std::time::Duration;

use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::response::Explain;
use proffer_proto::v1::master::response::explain::Reason;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_sdk::operator::OperatorClient;
use tokio::time::Instant;

use super::constraints::Constraints;
use crate::commands::session::stdio::warn;
use crate::commands::{ClusterArgs, show, why};
use crate::exit::Failure;

/// How long nothing is said: usually there is a place at once.
const SILENCE: Duration = Duration::from_millis(500);
/// How often the masters are asked for the reason.
const INTERVAL: Duration = Duration::from_secs(1);

/// What was said so far.
pub(super) struct Waiting<'a> {
    cluster: &'a ClusterArgs,
    operator: OperatorClient,
    constraints: Constraints,
    framework_id: Option<FrameworkId>,
    next: Instant,
    said: Option<String>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(cluster: &'a ClusterArgs, constraints: Constraints) -> Self {
        Waiting {
            cluster,
            operator: cluster.operator(),
            constraints,
            framework_id: None,
            next: Instant::now() + SILENCE,
            said: None,
        }
    }

    /// From now on the masters know whom it is about.
    pub(super) fn subscribed(&mut self, framework_id: FrameworkId) {
        self.framework_id = Some(framework_id);
    }

    /// Says what is waited for, and again when that has changed. Returns only where there is nobody to wait for.
    pub(super) async fn explain(&mut self) -> Failure {
        loop {
            tokio::time::sleep_until(self.next).await;
            let asked = match &self.framework_id {
                Some(id) => self.operator.explain(Some(id.clone()), None).await.map(Some),
                None => self.operator.get_master().await.map(|_| None),
            };
            match asked {
                Ok(Some(explained)) => {
                    let unmet = self.unmet_constraint().await;
                    self.say(unmet.unwrap_or_else(|| reason(&explained)));
                }
                Ok(None) => {}
                Err(error) if self.framework_id.is_none() => return self.cluster.failure(error),
                Err(_) => self.say("a leading master".into()),
            }
            self.next = Instant::now() + INTERVAL;
        }
    }

    async fn unmet_constraint(&mut self) -> Option<String> {
        if self.constraints == Constraints::default() {
            return None;
        }
        let agents = self.operator.get_agents().await.ok()?.agents;
        self.constraints.unmet(&agents).filter(|_| !agents.is_empty())
    }

    fn say(&mut self, what: String) {
        if self.said.as_ref() != Some(&what) {
            warn(format_args!("waiting for {what}"));
            self.said = Some(what);
        }
    }
}

/// Why there is no offer that fits.
fn reason(explained: &Explain) -> String {
    let reasons = explained.claims.iter().flat_map(|claim| &claim.reasons);
    let reasons: Vec<String> = reasons
        .map(|reason| {
            let agents = match reason.agents {
                1 => "1 agent".to_owned(),
                agents => format!("{agents} agents"),
            };
            let largest = match show(&reason.largest) {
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

/// A reason in words, without times: they would make a new line every second.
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
