//! Findings about agents: unresponsive, not reregistered, full disk, broken network, or slow drain.

use std::collections::BTreeMap;

use proffer_proto::networks::{DEFAULT_FAILED_ATTRIBUTE, NO_DEFAULT_ATTRIBUTE};

use super::{Finding, IgnoreFilter, has_lasted};
use crate::model::{Agent, AgentState, Millis, Model};
use crate::text::{count, quoted, short_clock, span, things};

/// Agents normally reregister within seconds of an election.
const RETURNING: Millis = 5_000;
/// A restarted agent reconnects within this time. The masters may have needed 10 s to detect the disconnect.
const DISCONNECTED: Millis = 3_000;
/// An agent detects the loss of its leader and finds the new one within this time.
const NOT_BACK: Millis = 10_000;
/// How long killed tasks may exceed their grace period.
const DRAIN_LATE: Millis = 60_000;

pub(super) fn look(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    returning(model, now, filter, list);
    away(model, now, filter, list);
    disk_full(model, filter, list);
    network_failed(model, filter, list);
    drained_slowly(model, now, filter, list);
}

fn returning(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    let missing = model.count_agents(AgentState::Recovered);
    if missing == 0 || !has_lasted(model.elected, now, RETURNING) || !filter.should_report("agents-returning", "") {
        return;
    }
    let all = model.agents.len() as u64 - model.count_agents(AgentState::Unreachable);
    let since = model
        .elected
        .map_or_else(String::new, |at| format!(" at {}", short_clock(at, now)));
    list.push(Finding {
        reason: "The tasks on the others are not known yet.".to_owned(),
        since: model.elected,
        page: "/ui/agents?state=returning".to_owned(),
        link: "Show the agents",
        command: "proffer agents".to_owned(),
        ..Finding::new(
            "agents-returning",
            format!(
                "{} of {} have reregistered since the election{since}.",
                count(all - missing),
                things(all, "agent")
            ),
        )
    });
}

fn away(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    let silent = model.agents.iter().filter(|agent| match agent.state {
        AgentState::Unreachable => true,
        AgentState::Disconnected => has_lasted(agent.since, now, DISCONNECTED),
        AgentState::Recovered => has_lasted(agent.since.or(model.elected), now, NOT_BACK),
        _ => false,
    });
    let silent: Vec<&Agent> = silent
        .filter(|agent| filter.should_report("agent-away", &agent.host))
        .collect();
    let Some(first) = silent
        .iter()
        .filter_map(|agent| agent.since)
        .min()
        .or(Some(now))
        .filter(|_| !silent.is_empty())
    else {
        return;
    };
    let last = silent.iter().filter_map(|agent| agent.since).max().unwrap_or(first);
    let tasks: u64 = silent.iter().map(|agent| agent.tasks).sum();
    let (sentence, theirs) = match &silent[..] {
        [one] => (format!("{} does not answer.", one.host), "Its"),
        several => {
            let place = match place(several) {
                Some((place, number)) if number == several.len() => format!(", all of them in {place}"),
                Some((place, number)) => format!(", {} of them in {place}", count(number as u64)),
                None => String::new(),
            };
            (
                format!("{} agents do not answer{place}.", count(several.len() as u64)),
                "Their",
            )
        }
    };
    let since = match silent.len() {
        1 => format!("Since {}.", short_clock(first, now)),
        _ if last - first < 60_000 => format!("All since {}.", short_clock(first, now)),
        _ => format!("The first since {}.", short_clock(first, now)),
    };
    let tasks = match tasks {
        // Their tasks are unknown after an election.
        0 => String::new(),
        1 => format!(" {theirs} task is unreachable."),
        tasks => format!(" {theirs} {} tasks are unreachable.", count(tasks)),
    };
    list.push(Finding {
        reason: since + &tasks,
        names: silent.iter().map(|agent| agent.host.clone()).collect(),
        since: Some(first),
        page: match &silent[..] {
            [one] => crate::links::agent(&one.id),
            several if several.iter().any(|agent| agent.state == AgentState::Recovered) => "/ui/agents".to_owned(),
            _ => "/ui/agents?state=silent".to_owned(),
        },
        link: if silent.len() == 1 {
            "Show the agent"
        } else {
            "Show the agents"
        },
        command: "proffer agents".to_owned(),
        ..Finding::new("agent-away", sentence)
    });
}

fn disk_full(model: &Model, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    let full = model.agents.iter().filter(|agent| agent.disk_full);
    let reason = "No tasks start there, and output may be lost. Free up space on the disk of the work directory.";
    let describe = |hosts: &str, _: &Agent| (format!("The disk is full on {hosts}."), reason.to_owned());
    list.extend(shared("agent-disk-full", full, filter, describe));
}

fn network_failed(model: &Model, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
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
    list.extend(shared("network-failed", failed, filter, describe));
}

/// Combines agents with the same fault into one finding. `describe` builds its text and reason from the host list and
/// the first agent.
fn shared<'a>(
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
            let hosts = format!("{} and {}", first.host, things(others, "other agent"));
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
fn place(agents: &[&Agent]) -> Option<(String, usize)> {
    for kind in ["rack", "zone"] {
        let mut places: BTreeMap<&str, usize> = BTreeMap::new();
        for agent in agents {
            if let Some(place) = agent.attributes.get(kind) {
                *places.entry(place).or_default() += 1;
            }
        }
        let most = places.into_iter().max_by_key(|(_, number)| *number);
        if let Some((place, number)) = most.filter(|(_, number)| number * 2 >= agents.len()) {
            return Some((format!("{kind} {place}"), number));
        }
    }
    None
}

fn drained_slowly(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    let is_late = |agent: &&Agent| {
        agent.state == AgentState::Draining
            && has_lasted(agent.since, now, agent.grace.unwrap_or_default() + DRAIN_LATE)
    };
    let late = model.agents.iter().filter(is_late);
    let late: Vec<&Agent> = late
        .filter(|agent| filter.should_report("drain-slow", &agent.host))
        .collect();
    let first = late.iter().filter_map(|agent| agent.since).min();
    let tasks = match late.iter().map(|agent| agent.tasks).sum::<u64>() {
        0 => "its task updates are not acknowledged".to_owned(),
        1 => "1 task has not stopped".to_owned(),
        tasks => format!("{} tasks have not stopped", count(tasks)),
    };
    let lasts = first.map_or_else(String::new, |since| format!(" for {}", span(now - since)));
    let (sentence, page) = match &late[..] {
        [] => return,
        [one] => (
            format!("{} has been draining{lasts}: {tasks}.", one.host),
            crate::links::agent(&one.id),
        ),
        several => {
            let number = count(several.len() as u64);
            let sentence = format!("{number} agents are draining, the first{lasts}: {tasks}.");
            (sentence, "/ui/agents?state=draining".to_owned())
        }
    };
    list.push(Finding {
        names: late.iter().map(|agent| agent.host.clone()).collect(),
        since: first,
        page,
        link: "Show the remaining tasks",
        command: format!("proffer tasks --agent {}", quoted(&late[0].host)),
        ..Finding::new("drain-slow", sentence)
    });
}
