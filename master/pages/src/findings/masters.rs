//! Findings about the masters: no leader, unreachable members, and low state space.

use super::{Finding, IgnoreFilter, has_lasted};
use crate::model::{Master, Millis, Model};
use crate::text;

/// A master that restarts for an upgrade is back within this time.
const AWAY: Millis = 10_000;

pub(super) fn look(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    if model.leader.is_none() {
        if filter.should_report("no-leader", "") {
            list.push(Finding {
                reason: "Running tasks continue; no new tasks start.".to_owned(),
                page: "/ui/masters".to_owned(),
                link: "Show the masters",
                command: "proffer masters ls".to_owned(),
                ..Finding::new("no-leader", "No master leads.".to_owned())
            });
        }
        return;
    }
    let voters: Vec<&Master> = model.masters.iter().filter(|master| master.role != "learner").collect();
    let away: Vec<&&Master> = voters.iter().filter(|master| master.answers == Some(false)).collect();
    let first = away.iter().filter_map(|master| master.away_since).min();
    let survives_no_loss = voters.len() - away.len() <= voters.len() / 2 + 1;
    let (kind, consequence) = match survives_no_loss {
        true => ("no-spare-master", ": one more failure would lose the quorum"),
        false => ("master-away", ""),
    };
    if let Some(one) = away.first()
        && has_lasted(first, now, AWAY)
        && filter.should_report(kind, &one.address)
    {
        let names: Vec<String> = away.iter().map(|master| master.address.clone()).collect();
        let are = if names.len() == 1 { "is" } else { "are" };
        list.push(Finding {
            reason: format!("{} of {} masters are in sync.", voters.len() - away.len(), voters.len()),
            since: first,
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer masters ls".to_owned(),
            names: names.clone(),
            ..Finding::new(kind, format!("{} {are} unreachable{consequence}.", names.join(" and ")))
        });
    }
    if let Some((used, all)) = model.state_bytes
        && text::share(used, all) > 800
        && filter.should_report("space-low", "state")
    {
        let percent = text::share(used, all) / 10;
        list.push(Finding {
            reason: "Raise --state-bytes-max on all masters, or delete framework state that is no longer needed."
                .to_owned(),
            names: vec!["state".to_owned()],
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer frameworks".to_owned(),
            ..Finding::new(
                "space-low",
                format!(
                    "Framework state uses {percent} % of its {} limit in the masters.",
                    text::bytes(all)
                ),
            )
        });
    }
}
