//! The masters page: the group's members and its failure tolerance.

use super::{PageContent, View};
use crate::components::{Body, Cell, Fact, Heading, Section};
use crate::model::Master;
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::state_labels::Shape;
use crate::text::{self, clock, count, name, span};

type Of<'a> = Column<'a, &'a Master>;

pub(super) fn show(view: &View<'_>) -> PageContent {
    let model = view.model;
    let voters: Vec<&Master> = model.masters.iter().filter(|master| master.role != "learner").collect();
    let answering = voters.iter().filter(|master| master.answers != Some(false)).count();
    let spare = answering.saturating_sub(voters.len() / 2 + 1);
    let title = match (&model.leader, voters.len(), spare) {
        (None, ..) => "No master leads".to_owned(),
        (_, 1, _) => "A single master is the leader".to_owned(),
        (_, all, 0) => format!("{answering} of {all} masters are in sync; the group can lose none"),
        (_, all, 1) if answering == all => format!("{all} masters are in sync; the group can lose one"),
        (_, all, spare) => format!("{answering} of {all} masters are in sync; the group can lose {spare}"),
    };
    let line = match (&model.leader, voters.len()) {
        (None, _) => "Running tasks continue; no new tasks start.",
        (_, 1) => "A group of three tolerates the loss of one. Add masters with `proffer master --join`.",
        _ => "",
    };
    let mut facts = vec![Fact::new("Term", count(model.term), "")];
    if let Some(elected) = model.elected {
        facts.push(Fact::new(
            "Leader for",
            span(view.now - elected),
            format!("since {}", clock(elected, view.now)),
        ));
    }
    if let Some((used, all)) = model.state_bytes.filter(|(_, all)| *all > 0) {
        facts.push(Fact::new(
            "Framework state",
            text::bytes(used),
            format!("of {}", text::bytes(all)),
        ));
    }
    let sections = vec![Section::new("figures", "", Body::Facts(facts)), group(view)];
    let answer = Heading {
        title,
        line: line.to_owned(),
        ..Heading::default()
    };
    PageContent {
        answer,
        sections,
        ..PageContent::default()
    }
}

/// Builds the table of masters.
pub(super) fn group(view: &View<'_>) -> Section {
    let is_led = view.model.leader.is_some();
    let state = move |master: &Master| match master {
        master if master.leads => (Shape::Good, "leader"),
        _ if !is_led => (Shape::Away, "unknown"),
        Master {
            answers: Some(false), ..
        } => (Shape::Bad, "unreachable"),
        Master { role: "learner", .. } => (Shape::Busy, "learner"),
        Master { role: "leaving", .. } => (Shape::Away, "leaving"),
        _ => (Shape::Good, "follower"),
    };
    let columns = vec![
        Of::text(
            "state",
            "State",
            move |master| Key::Number(state(master).0 as i64),
            move |master| {
                let (shape, word) = state(master);
                Cell::State(shape, word.to_owned())
            },
        ),
        Of::text(
            "address",
            "Master",
            |master| Key::Text(&master.address),
            |master| Cell::Mono(name(&master.address)),
        ),
        Of::number(
            "behind",
            "Entries behind",
            |master| master.behind.unwrap_or_default().into(),
            |master| {
                master
                    .behind
                    .map_or_else(Cell::none, |behind| Cell::Text(count(behind)))
            },
        ),
        Of::text(
            "version",
            "Version",
            |master| Key::Text(&master.version),
            |master| Cell::Text(name(&master.version)),
        ),
        Of::number(
            "level",
            "Level",
            |master| u64::from(master.level).into(),
            |master| Cell::Text(master.level.to_string()),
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
    Section::new(
        "masters",
        "Masters",
        Body::Table(list.table(view.model.masters.iter().collect(), query)),
    )
}
