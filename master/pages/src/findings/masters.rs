//! The group of masters, and what it keeps.

use super::{Finding, Ignoring, has_held};
use crate::model::{Master, Millis, Model};
use crate::text;

/// A master that stops for an upgrade is back by then.
const AWAY: Millis = 10_000;

pub(super) fn look(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    if model.leader.is_none() {
        if ignoring.tells("no-leader", "") {
            list.push(Finding {
                reason: "Tasks run on; nothing new starts.".to_owned(),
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
        true => ("no-spare-master", ": the group survives no further loss"),
        false => ("master-away", ""),
    };
    if let Some(one) = away.first()
        && has_held(first, now, AWAY)
        && ignoring.tells(kind, &one.address)
    {
        let names: Vec<String> = away.iter().map(|master| master.address.clone()).collect();
        let are = if names.len() == 1 { "is" } else { "are" };
        list.push(Finding {
            reason: format!("{} of {} masters agree.", voters.len() - away.len(), voters.len()),
            since: first,
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer masters ls".to_owned(),
            names: names.clone(),
            ..Finding::new(kind, format!("{} {are} away{consequence}.", names.join(" and ")))
        });
    }
    if let Some((used, all)) = model.state_bytes
        && text::share(used, all) > 800
        && ignoring.tells("space-low", "state")
    {
        let percent = text::share(used, all) / 10;
        list.push(Finding {
            reason: "Raise state-bytes-max of all masters, or let frameworks delete what they do not need.".to_owned(),
            names: vec!["state".to_owned()],
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer frameworks".to_owned(),
            ..Finding::new(
                "space-low",
                format!(
                    "The state of frameworks has {percent} % of its {} in the masters.",
                    text::bytes(all)
                ),
            )
        });
    }
}
