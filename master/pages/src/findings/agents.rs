//! Agents that do not answer, are not back since an election, have a full disk or a broken network, or are drained for too long.

use std::collections::BTreeMap;

use proffer_proto::networks::{DEFAULT_FAILED_ATTRIBUTE, NO_DEFAULT_ATTRIBUTE};

use super::{Finding, Ignoring, has_held};
use crate::model::{Agent, AgentState, Millis, Model};
use crate::text::{count, quoted, short_clock, span, things};

/// Agents register again within seconds of an election.
const RETURNING: Millis = 5_000;
/// An agent that is restarted is back by then. The masters may have needed 10 s to notice that it left.
const DISCONNECTED: Millis = 3_000;
/// An agent has noticed by then that its leader is gone, and has found the new one.
const NOT_BACK: Millis = 10_000;
/// Tasks that were killed may take so much longer than their grace.
const DRAIN_LATE: Millis = 60_000;

pub(super) fn look(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    returning(model, now, ignoring, list);
    away(model, now, ignoring, list);
    disk_full(model, ignoring, list);
    network_failed(model, ignoring, list);
    drained_slowly(model, now, ignoring, list);
}

fn returning(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    let missing = model.agents_that(AgentState::NotBack);
    if missing == 0 || !has_held(model.elected, now, RETURNING) || !ignoring.tells("agents-returning", "") {
        return;
    }
    let all = model.agents.len() as u64 - model.agents_that(AgentState::NoAnswer);
    let since = model
        .elected
        .map_or_else(String::new, |at| format!(" at {}", short_clock(at, now)));
    list.push(Finding {
        reason: "What runs on the others is not known yet.".to_owned(),
        since: model.elected,
        page: "/ui/agents?state=returning".to_owned(),
        link: "Show the agents",
        command: "proffer agents".to_owned(),
        ..Finding::new(
            "agents-returning",
            format!(
                "{} of {} are back since the election{since}.",
                count(all - missing),
                things(all, "agent")
            ),
        )
    });
}

fn away(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    let silent = model.agents.iter().filter(|agent| match agent.state {
        AgentState::NoAnswer => true,
        AgentState::Disconnected => has_held(agent.since, now, DISCONNECTED),
        AgentState::NotBack => has_held(agent.since.or(model.elected), now, NOT_BACK),
        _ => false,
    });
    let silent: Vec<&Agent> = silent
        .filter(|agent| ignoring.tells("agent-away", &agent.host))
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
        // After an election their tasks are not known.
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
            several if several.iter().any(|agent| agent.state == AgentState::NotBack) => "/ui/agents".to_owned(),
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

fn disk_full(model: &Model, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    let full = model.agents.iter().filter(|agent| agent.disk_full);
    let reason = "No task starts there, and output may be lost. Free space on the disk of the work directory.";
    let describe = |hosts: &str, _: &Agent| (format!("The disk is full on {hosts}."), reason.to_owned());
    list.extend(shared("agent-disk-full", full, ignoring, describe));
}

fn network_failed(model: &Model, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    let failed = model
        .agents
        .iter()
        .filter(|agent| agent.state != AgentState::NoAnswer && agent.attributes.contains_key(DEFAULT_FAILED_ATTRIBUTE));
    let describe = |hosts: &str, first: &Agent| {
        let reason = first.attributes.get(NO_DEFAULT_ATTRIBUTE).cloned();
        (
            format!("The default network is broken on {hosts}."),
            reason.unwrap_or_default(),
        )
    };
    list.extend(shared("network-failed", failed, ignoring, describe));
}

/// One finding for all agents with the same fault. `describe` makes its sentence and reason of their hosts, and of the first agent.
fn shared<'a>(
    kind: &'static str,
    agents: impl Iterator<Item = &'a Agent>,
    ignoring: &mut Ignoring<'_>,
    describe: impl Fn(&str, &Agent) -> (String, String),
) -> Option<Finding> {
    let agents: Vec<&Agent> = agents.filter(|agent| ignoring.tells(kind, &agent.host)).collect();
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

/// The rack, or else the zone, that half of these agents or more share, and how many do.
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

fn drained_slowly(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    let is_late = |agent: &&Agent| {
        agent.state == AgentState::Draining && has_held(agent.since, now, agent.grace.unwrap_or_default() + DRAIN_LATE)
    };
    let late = model.agents.iter().filter(is_late);
    let late: Vec<&Agent> = late.filter(|agent| ignoring.tells("drain-slow", &agent.host)).collect();
    let first = late.iter().filter_map(|agent| agent.since).min();
    let tasks = match late.iter().map(|agent| agent.tasks).sum::<u64>() {
        0 => "updates of its tasks are not acknowledged".to_owned(),
        1 => "1 task has not ended".to_owned(),
        tasks => format!("{} tasks have not ended", count(tasks)),
    };
    let lasts = first.map_or_else(String::new, |since| format!(" for {}", span(now - since)));
    let (sentence, page) = match &late[..] {
        [] => return,
        [one] => (
            format!("{} is being drained{lasts}: {tasks}.", one.host),
            crate::links::agent(&one.id),
        ),
        several => {
            let number = count(several.len() as u64);
            let sentence = format!("{number} agents are being drained, the first{lasts}: {tasks}.");
            (sentence, "/ui/agents?state=draining".to_owned())
        }
    };
    list.push(Finding {
        names: late.iter().map(|agent| agent.host.clone()).collect(),
        since: first,
        page,
        link: "Show what is left",
        command: format!("proffer tasks --agent {}", quoted(&late[0].host)),
        ..Finding::new("drain-slow", sentence)
    });
}
