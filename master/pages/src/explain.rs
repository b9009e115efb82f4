//! Descriptions of the reasons why a framework gets no offers, as the master's EXPLAIN call reports them. The web UI
//! and `proffer why` share them.

use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_proto::v1::master::response::explain::{Holder, Reason};

use crate::model::Millis;
use crate::text::{duration, pluralize};

/// Returns the seconds until `time`, or 0 if it has passed.
pub fn seconds_until(time: TimeInfo, now: Millis) -> f64 {
    (time.nanoseconds as f64 / 1e9 - now as f64 / 1e3).max(0.0)
}

/// Describes a reason. In the returned text, "it" is the framework.
pub fn detail(reason: &Reason, now: Millis) -> String {
    let seconds_left = reason.until.map(|time| seconds_until(time, now));
    let text = match reason.kind() {
        Kind::Unknown => "the reason is unknown to this version",
        Kind::Suppressed => "it wants no offers (SUPPRESS)",
        Kind::FrameworkAway => "its scheduler is not connected",
        Kind::FrameworkBehind => {
            "it has too many unread events, unanswered offers, unreported launches or unacknowledged updates; it gets \
             offers again when it has caught up"
        }
        Kind::FrameworkEnding => "it is being removed",
        Kind::RoleLeft => "the framework left the role",
        Kind::Offered => "the free resources are in offers that it has not answered",
        Kind::InUse => "everything is in use",
        Kind::Held => {
            let holders: Vec<String> = reason
                .holders
                .iter()
                .map(|holder| describe_holder(holder, now))
                .collect();
            return format!("in the offers of {}", holders.join(", "));
        }
        Kind::Gang => {
            // The holders may include the framework itself.
            let holder = |holder: &Holder| {
                let agents = pluralize(holder.offers.into(), "agent");
                match holder.framework_id.value.as_str() {
                    // The caller may not list the role.
                    "" => format!("another role (on {agents})"),
                    _ => format!("{} (role {}, on {agents})", holder.framework_name, holder.role),
                }
            };
            let holders: Vec<String> = reason.holders.iter().map(holder).collect();
            let start = seconds_left.map(|seconds| duration(seconds.ceil().max(1.0) as Millis * 1000));
            let start = start.map(|start| format!("; expected to start within {start}"));
            return format!(
                "held for waiting tasks or gangs of {}{}",
                holders.join(", "),
                start.unwrap_or_default()
            );
        }
        Kind::Lent => {
            let names = reason.holders.iter();
            let names = names.map(|holder| format!("{} ({})", holder.framework_name, holder.role));
            let availability = match seconds_left {
                Some(seconds) => format!("being preempted, available in {seconds:.0} s at the latest"),
                None => "preempted on demand".to_owned(),
            };
            return format!(
                "lent as revocable to {}; {availability}",
                names.collect::<Vec<_>>().join(", ")
            );
        }
        Kind::Filtered => {
            let seconds = seconds_left.unwrap_or_default();
            return format!("it declined the free resources; the first offer filter expires in {seconds:.0} s");
        }
        Kind::Limit => {
            return format!("the limit of {} for {} is reached", reason.role(), reason.resource());
        }
        Kind::Guarantees => "the rest is kept free for the guarantees of other roles",
        Kind::Constraints => "its offer constraints exclude these agents",
        Kind::Region => "the agents are in another region, and it is not REGION_AWARE",
        Kind::Gpus => "the agents have GPUs, and it lacks the GPU_RESOURCES capability",
        Kind::Reserved => "the free resources are reserved for other roles",
        Kind::TooSmall => "the free resources are too small for it",
        Kind::Demand => "nothing that it asked for (REQUEST) fits",
        Kind::DemandMet => "all that it asked for (REQUEST) was launched",
        Kind::AgentDraining => "the agents are draining or drained",
        Kind::AgentDeactivated => "the agents are deactivated, or their disks are full or hang",
        Kind::AgentDisconnected => "the agents are disconnected",
        Kind::AgentUnreachable => "the agents are unreachable",
        Kind::AgentNotBack => "the agents have not reregistered since the election",
        Kind::AgentLeaving => "the agents are about to leave",
        Kind::Pending => "the agents are about to be offered",
    };
    text.to_owned()
}

fn describe_holder(holder: &Holder, now: Millis) -> String {
    let (name, role, offers) = (&holder.framework_name, &holder.role, holder.offers);
    let since = holder
        .since
        .map(|since| (now as f64 / 1e3 - since.nanoseconds as f64 / 1e9).max(0.0));
    let since = since.map(|seconds| format!(", held for up to {seconds:.1} s"));
    let until = holder.until.map(|until| seconds_until(until, now));
    let until = until.map(|seconds| format!(", the first expires in {seconds:.1} s"));
    let (since, until) = (since.unwrap_or_default(), until.unwrap_or_default());
    format!("{name} ({role}, {offers} offers{since}{until})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_resources_name_the_role_and_the_expected_start() {
        let mut reason = Reason {
            kind: Kind::Gang.into(),
            holders: vec![Holder {
                framework_id: "f".into(),
                framework_name: "jobs".to_owned(),
                role: "ads".to_owned(),
                offers: 1,
                ..Holder::default()
            }],
            ..Reason::default()
        };
        let held = "held for waiting tasks or gangs of jobs (role ads, on 1 agent";
        assert_eq!(detail(&reason, 0), format!("{held})"));
        reason.until = Some(TimeInfo {
            nanoseconds: 20_000_000_000,
        });
        assert_eq!(detail(&reason, 0), format!("{held}); expected to start within 20 s"));
        reason.holders[0].framework_id = "".into();
        assert!(detail(&reason, 0).contains(" of another role (on 1 agent); "));
    }
}
