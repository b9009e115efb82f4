//! The masters page: the members of the raft group, and how many of them may fail. A master's `level` is the newest
//! registry format that it supports.

use super::{PageContent, View};
use crate::components::{Body, Cell, Heading, Section, Stat};
use crate::model::{Master, QueueDelay};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::state_labels::Icon;
use crate::text::{self, clock, count, duration, name};

type Col<'a> = Column<'a, &'a Master>;

pub(super) fn show(view: &View<'_>) -> PageContent {
    let model = view.model;
    let voters: Vec<&Master> = model.voters().collect();
    let in_sync = voters.iter().filter(|master| master.is_in_sync()).count();
    let spare = in_sync.saturating_sub(voters.len() / 2 + 1);
    let title = match (&model.leader, voters.len(), spare) {
        (None, ..) => "The cluster has no leader".to_owned(),
        (_, 1, _) => "A single master is the leader".to_owned(),
        (_, total, 0) => format!("{in_sync} of {total} masters are in sync; the group can lose none"),
        (_, total, 1) if in_sync == total => format!("{total} masters are in sync; the group can lose one"),
        (_, total, spare) => format!("{in_sync} of {total} masters are in sync; the group can lose {spare}"),
    };
    let line = match (&model.leader, voters.len()) {
        (None, _) => "Running tasks continue; no new tasks start.",
        (_, 1) => "A group of three tolerates the loss of one. Add masters with `proffer master --join`.",
        _ => "",
    };
    let mut stats = vec![Stat::new("Term", count(model.term), "")];
    if let Some(elected) = model.elected {
        let since = format!("since {}", clock(elected, view.now));
        stats.push(Stat::new("Leader for", duration(view.now - elected), since));
    }
    if let Some((used, total)) = model.state_bytes.filter(|(_, total)| *total > 0) {
        let of_total = format!("of {}", text::bytes(total));
        stats.push(Stat::new("Framework state", text::bytes(used), of_total));
    }
    let delay = |queue: &QueueDelay| Stat::new("Queue delay", queue.format_delay(), format!("for {}", queue.queue));
    stats.extend(model.queue_delays.iter().map(delay));
    let sections = vec![Section::new("figures", "", Body::Stats(stats)), masters_table(view)];
    let heading = Heading::new(title, line);
    PageContent::new(heading, sections)
}

/// Builds the table of masters.
pub(super) fn masters_table(view: &View<'_>) -> Section {
    let has_leader = view.model.leader.is_some();
    let state = move |master: &Master| match master {
        master if master.disk_stalled_since.is_some() => (Icon::Bad, "disk hangs"),
        master if master.is_leader => (Icon::Good, "leader"),
        _ if !has_leader => (Icon::Away, "unknown"),
        master if master.is_unreachable() => (Icon::Bad, "unreachable"),
        master if master.behind_since.is_some() => (Icon::Busy, "behind"),
        Master { role: "learner", .. } => (Icon::Busy, "learner"),
        Master { role: "leaving", .. } => (Icon::Away, "leaving"),
        _ => (Icon::Good, "follower"),
    };
    let columns = vec![
        Col::state(move |master| state(master).0 as i64, move |master| state(master)),
        Col::text(
            "address",
            "Master",
            |master| Key::Text(&master.address),
            |master| Cell::Mono(name(&master.address)),
        ),
        Col::number(
            "behind",
            "Entries behind",
            |master| master.lag_entries.unwrap_or_default().into(),
            |master| master.lag_entries.map_or_else(Cell::none, |lag| Cell::Text(count(lag))),
        ),
        Col::name("version", "Version", |master| &master.version),
        Col::amount(
            "level",
            "Level",
            |level| level.to_string(),
            |master| master.level.into(),
        ),
        Col::number(
            "disk",
            "Free disk",
            |master| master.disk_free_bytes.unwrap_or_default().into(),
            |master| {
                master
                    .disk_free_bytes
                    .map_or_else(Cell::none, |bytes| Cell::Text(text::bytes(bytes)))
            },
        ),
    ];
    let list = List {
        columns,
        id: |master| (&master.address, ""),
        order: "state",
    };
    let query = Query::read("/ui/masters", "");
    let query = if view.query.path() == query.path() {
        view.query
    } else {
        &query
    };
    Section::table(
        "masters",
        "Masters",
        list.table(view.model.masters.iter().collect(), query),
    )
}
