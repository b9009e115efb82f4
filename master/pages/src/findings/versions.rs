//! The finding that masters and agents run different versions, as they do during an upgrade.

use std::collections::BTreeMap;

use super::{Finding, IgnoreFilter};
use crate::model::Model;
use crate::text::pluralize;

const KIND: &str = "mixed-versions";
/// The most versions that the finding lists. Each agent reports its own text.
const LISTED_MAX: usize = 4;

#[derive(Default)]
struct Processes {
    masters: u64,
    agents: u64,
}

pub(super) fn check(model: &Model, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Processes> = BTreeMap::new();
    for master in &model.masters {
        versions.entry(&master.version).or_default().masters += 1;
    }
    for agent in &model.agents {
        versions.entry(&agent.version).or_default().agents += 1;
    }
    // The version of an agent is unknown until it registers with this leader.
    versions.remove("");
    if versions.len() < 2 {
        return None;
    }
    versions.retain(|version, _| filter.should_report(KIND, version));
    if versions.len() < 2 {
        return None;
    }
    let mut listed: Vec<String> = versions.iter().take(LISTED_MAX).map(describe).collect();
    if versions.len() > LISTED_MAX {
        listed.push(format!("and {} more", versions.len() - LISTED_MAX));
    }
    let masters_differ = versions.values().filter(|processes| processes.masters > 0).count() > 1;
    let (page, link, command) = match masters_differ {
        true => ("/ui/masters", "Show the masters", "proffer masters ls"),
        false => ("/ui/agents", "Show the agents", "proffer agents"),
    };
    Some(Finding {
        reason: format!("{}.", listed.join("; ")),
        names: versions.keys().map(|version| (*version).to_owned()).collect(),
        page: page.to_owned(),
        link,
        command: command.to_owned(),
        ..Finding::new(KIND, format!("The cluster runs {} versions.", versions.len()))
    })
}

fn describe((version, processes): (&&str, &Processes)) -> String {
    let counts = [(processes.masters, "master"), (processes.agents, "agent")].into_iter();
    let counts: Vec<String> = (counts.filter(|(count, _)| *count > 0))
        .map(|(count, noun)| pluralize(count, noun))
        .collect();
    format!("{version} on {}", counts.join(" and "))
}
