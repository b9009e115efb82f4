//! Health findings about agents: unresponsive, not reregistered, full disk, broken network, or slow drain.
//!
//! Each `*_GRACE` constant is how long a condition may last, in milliseconds, before it is reported.

use std::collections::BTreeMap;

use proffer_proto::networks::{DEFAULT_FAILED_ATTRIBUTE, NO_DEFAULT_ATTRIBUTE};

use super::{Finding, IgnoreFilter, has_lasted};
use crate::model::{Agent, AgentState, Millis, Model};
use crate::text::{count, duration, pluralize, quoted, short_clock};

/// Agents normally reregister within seconds of an election.
const REREGISTRATION_GRACE: Millis = 5_000;
/// A restarted agent reconnects within this time. The time is short because detecting the disconnect may already have
/// taken the masters 10 s.
const RECONNECT_GRACE: Millis = 3_000;
/// An agent detects the loss of its leader and finds the new one within this time.
const FAILOVER_GRACE: Millis = 10_000;
/// How long killed tasks may exceed their grace period.
const DRAIN_OVERRUN_MAX: Millis = 60_000;

pub(super) fn check(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    check_reregistration(model, now, filter, findings);
    check_unresponsive(model, now, filter, findings);
    check_certificates(model, now, filter, findings);
    check_disk_full(model, filter, findings);
    check_network(model, filter, findings);
    check_slow_drains(model, now, filter, findings);
}

fn check_reregistration(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let missing = model.count_agents(AgentState::Recovered);
    if missing == 0
        || !has_lasted(model.elected, now, REREGISTRATION_GRACE)
        || !filter.should_report("agents-returning", "")
    {
        return;
    }
    let total = model.agents.len() as u64 - model.count_agents(AgentState::Unreachable);
    let since = model
        .elected
        .map_or_else(String::new, |at| format!(" at {}", short_clock(at, now)));
    let (back, total) = (count(total - missing), pluralize(total, "agent"));
    let sentence = format!("{back} of {total} have reregistered since the election{since}.");
    findings.push(Finding {
        reason: "The tasks on the others are not known yet.".to_owned(),
        since: model.elected,
        page: "/ui/agents?state=returning".to_owned(),
        link: "Show the agents",
        command: "proffer agents".to_owned(),
        ..Finding::new("agents-returning", sentence)
    });
}

fn check_certificates(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    // An agent presents its new certificate when it reregisters.
    if model.outdated_agents.is_empty() || !has_lasted(model.elected, now, FAILOVER_GRACE) {
        return;
    }
    let ids = std::collections::BTreeSet::from_iter(&model.outdated_agents);
    let outdated = model.agents.iter().filter(|agent| ids.contains(&agent.id));
    let outdated = Vec::from_iter(outdated.filter(|agent| filter.should_report("credential-stale", &agent.host)));
    let subject = match &outdated[..] {
        [] => return,
        [only] => format!("The agent on {} has", only.host),
        several => format!("{} agents have", count(several.len() as u64)),
    };
    findings.push(Finding {
        reason: "Restart each such agent with a new token from `proffer access join --token`. After `proffer init` or \
                 `join`, it belongs in /etc/proffer/join-token."
            .to_owned(),
        names: outdated.iter().map(|agent| agent.host.clone()).collect(),
        page: crate::links::agent(&outdated[0].id),
        link: "Show the agent",
        command: "proffer access status".to_owned(),
        ..Finding::new(
            "credential-stale",
            format!("{subject} a certificate of an earlier cluster key."),
        )
    });
}

fn check_unresponsive(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let unresponsive = model.agents.iter().filter(|agent| match agent.state {
        AgentState::Unreachable => true,
        AgentState::Disconnected => has_lasted(agent.since, now, RECONNECT_GRACE),
        AgentState::Recovered => has_lasted(agent.since.or(model.elected), now, FAILOVER_GRACE),
        _ => false,
    });
    let unresponsive: Vec<&Agent> = unresponsive
        .filter(|agent| filter.should_report("agent-away", &agent.host))
        .collect();
    if unresponsive.is_empty() {
        return;
    }
    let start_times = || unresponsive.iter().filter_map(|agent| agent.since);
    let (first, last) = (start_times().min().unwrap_or(now), start_times().max().unwrap_or(now));
    let tasks: u64 = unresponsive.iter().map(|agent| agent.tasks).sum();
    let (sentence, possessive) = match &unresponsive[..] {
        [only] => (format!("{} is unresponsive.", only.host), "Its"),
        agents => {
            let location = match common_location(agents) {
                Some((location, number)) if number == agents.len() => format!(", all of them in {location}"),
                Some((location, number)) => format!(", {} of them in {location}", count(number as u64)),
                None => String::new(),
            };
            (
                format!("{} agents are unresponsive{location}.", count(agents.len() as u64)),
                "Their",
            )
        }
    };
    let since = match unresponsive.len() {
        1 => format!("Since {}.", short_clock(first, now)),
        _ if last - first < 60_000 => format!("All since {}.", short_clock(first, now)),
        _ => format!("The first since {}.", short_clock(first, now)),
    };
    let tasks = match tasks {
        // After an election, the new leader does not know the tasks of these agents.
        0 => String::new(),
        1 => format!(" {possessive} task is unreachable."),
        tasks => format!(" {possessive} {} tasks are unreachable.", count(tasks)),
    };
    findings.push(Finding {
        reason: since + &tasks,
        names: unresponsive.iter().map(|agent| agent.host.clone()).collect(),
        since: Some(first),
        page: match &unresponsive[..] {
            [only] => crate::links::agent(&only.id),
            agents if agents.iter().any(|agent| agent.state == AgentState::Recovered) => "/ui/agents".to_owned(),
            _ => "/ui/agents?state=silent".to_owned(),
        },
        link: if unresponsive.len() == 1 {
            "Show the agent"
        } else {
            "Show the agents"
        },
        command: "proffer agents".to_owned(),
        ..Finding::new("agent-away", sentence)
    });
}

fn check_disk_full(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let full = model.agents.iter().filter(|agent| agent.disk_full);
    let reason = "No tasks start there, and output may be lost. Free up space on the disk of the work directory.";
    let describe = |hosts: &str, _: &Agent| (format!("The disk is full on {hosts}."), reason.to_owned());
    findings.extend(combined_finding("agent-disk-full", full, filter, describe));
}

fn check_network(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let failed = model.agents.iter().filter(|agent| {
        agent.state != AgentState::Unreachable && agent.attributes.contains_key(DEFAULT_FAILED_ATTRIBUTE)
    });
    let describe = |hosts: &str, first: &Agent| {
        let reason = first.attributes.get(NO_DEFAULT_ATTRIBUTE).cloned();
        (
            format!("The default network is broken on {hosts}."),
            reason.unwrap_or_default(),
        )
    };
    findings.extend(combined_finding("network-failed", failed, filter, describe));
}

/// Combines agents with the same fault into one finding. `describe` builds its text and reason from the host list and
/// the first agent.
fn combined_finding<'a>(
    kind: &'static str,
    agents: impl Iterator<Item = &'a Agent>,
    filter: &mut IgnoreFilter<'_>,
    describe: impl Fn(&str, &Agent) -> (String, String),
) -> Option<Finding> {
    let agents: Vec<&Agent> = agents.filter(|agent| filter.should_report(kind, &agent.host)).collect();
    let (first, others) = agents.split_first()?;
    let (hosts, page, link) = match others.len() as u64 {
        0 => (first.host.clone(), crate::links::agent(&first.id), "Show the agent"),
        others => {
            let hosts = format!("{} and {}", first.host, pluralize(others, "other agent"));
            (hosts, "/ui/agents".to_owned(), "Show the agents")
        }
    };
    let (sentence, reason) = describe(&hosts, first);
    Some(Finding {
        reason,
        names: agents.iter().map(|agent| agent.host.clone()).collect(),
        page,
        link,
        command: "proffer agents".to_owned(),
        ..Finding::new(kind, sentence)
    })
}

/// Returns the rack, or else the zone, that at least half of the agents share, with their count.
fn common_location(agents: &[&Agent]) -> Option<(String, usize)> {
    for kind in ["rack", "zone"] {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for agent in agents {
            if let Some(location) = agent.attributes.get(kind) {
                *counts.entry(location).or_default() += 1;
            }
        }
        let most_common = counts.into_iter().max_by_key(|(_, number)| *number);
        if let Some((location, number)) = most_common.filter(|(_, number)| number * 2 >= agents.len()) {
            return Some((format!("{kind} {location}"), number));
        }
    }
    None
}

fn check_slow_drains(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let is_overdue = |agent: &&Agent| {
        agent.state == AgentState::Draining
            && has_lasted(agent.since, now, agent.grace.unwrap_or_default() + DRAIN_OVERRUN_MAX)
    };
    let overdue = model.agents.iter().filter(is_overdue);
    let overdue: Vec<&Agent> = overdue
        .filter(|agent| filter.should_report("drain-slow", &agent.host))
        .collect();
    let first = overdue.iter().filter_map(|agent| agent.since).min();
    let tasks = match overdue.iter().map(|agent| agent.tasks).sum::<u64>() {
        0 => "its task updates are not acknowledged".to_owned(),
        1 => "1 task has not stopped".to_owned(),
        tasks => format!("{} tasks have not stopped", count(tasks)),
    };
    let elapsed = first.map_or_else(String::new, |since| format!(" for {}", duration(now - since)));
    let (sentence, page) = match &overdue[..] {
        [] => return,
        [only] => (
            format!("{} has been draining{elapsed}: {tasks}.", only.host),
            crate::links::agent(&only.id),
        ),
        agents => {
            let number = count(agents.len() as u64);
            let sentence = format!("{number} agents are draining, the first{elapsed}: {tasks}.");
            (sentence, "/ui/agents?state=draining".to_owned())
        }
    };
    findings.push(Finding {
        names: overdue.iter().map(|agent| agent.host.clone()).collect(),
        since: first,
        page,
        link: "Show the remaining tasks",
        command: format!("proffer tasks --agent {}", quoted(&overdue[0].host)),
        ..Finding::new("drain-slow", sentence)
    });
}
