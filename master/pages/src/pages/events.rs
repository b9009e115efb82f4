//! What happened in the cluster, the latest first.

use super::{Shown, View};
use crate::links;
use crate::model::Event;
use crate::parts::{Answer, Body, Cell, Line, Link, Section};
use crate::text::{clock, name, plain, things, whole_time};
use crate::words::Shape;

/// So many are on the page of all events.
const EVENTS: usize = 200;

pub(super) fn list(view: &View<'_>) -> Shown {
    let lines = lines(view, EVENTS);
    let title = match lines.len() {
        0 => "Nothing has happened yet".to_owned(),
        number => format!("The latest {}", things(number as u64, "change")),
    };
    let line = "Starts and ends of ordinary tasks are not among them. `proffer events -f` follows them in a terminal."
        .to_owned();
    let body = match lines.is_empty() {
        true => Body::Words(vec![Cell::Quiet(
            "Agents and frameworks that come and go are listed here.".to_owned(),
        )]),
        false => Body::Feed(lines),
    };
    let answer = Answer {
        above: vec![Link::new("Cluster", "/ui/")],
        title,
        line,
        ..Answer::default()
    };
    Shown {
        answer,
        sections: vec![Section::new("list", "", body)],
        ..Shown::default()
    }
}

/// The latest events in words.
pub(super) fn lines(view: &View<'_>, most: usize) -> Vec<Line> {
    let latest = view.model.events.iter().rev().take(most);
    let line = |event: &Event| {
        let (shape, text) = words(event);
        Line {
            at: (clock(event.at, view.now), whole_time(event.at)),
            shape,
            subject: Some(Link::new(name(&event.subject), page(event))),
            text,
        }
    };
    latest.map(line).collect()
}

/// The page of what an event is about; nothing where there is none.
fn page(event: &Event) -> String {
    match event {
        Event {
            kind,
            framework_id: Some(id),
            ..
        } if kind == "task-killed" => links::task(id, &event.subject),
        Event { agent_id: Some(id), .. } => links::agent(id),
        Event {
            framework_id: Some(id), ..
        } => links::framework(id),
        Event { kind, .. } if kind.starts_with("master-") => "/ui/masters".to_owned(),
        Event { kind, .. } if kind.starts_with("quota-") || kind.starts_with("weight-") => links::role(&event.subject),
        Event { kind, .. } if kind.starts_with("ma") => "/ui/maintenance".to_owned(),
        _ => String::new(),
    }
}

/// What happened, to be read behind the name.
fn words(event: &Event) -> (Option<Shape>, String) {
    let (shape, text) = match event.kind.as_str() {
        "master-elected" => (None, "leads since an election"),
        "master-joined" => (None, "joined the group of masters"),
        "master-left" => (None, "left the group of masters"),
        "agent-joined" => (None, "joined the cluster"),
        "agent-away" => (Some(Shape::Warn), "does not answer"),
        "agent-unreachable" => (Some(Shape::Bad), "was lost"),
        "agent-back" => (None, "is back"),
        "agent-left" => (None, "left the cluster"),
        "agent-gone" => (Some(Shape::Away), "is gone"),
        "agent-draining" => (None, "is being drained"),
        "agent-drained" => (None, "is drained"),
        "agent-deactivated" => (None, "was deactivated"),
        "agent-reactivated" => (None, "is offered again"),
        "maintenance-planned" => (None, "is planned to go down"),
        "maintenance-moved" => (None, "goes down at another time"),
        "maintenance-cancelled" => (None, "does not go down any more"),
        "machine-down" => (Some(Shape::Away), "went down for maintenance"),
        "machine-up" => (None, "is up again"),
        "framework-joined" => (None, "subscribed"),
        "framework-away" => (Some(Shape::Warn), "is away"),
        "framework-back" => (None, "is back"),
        "framework-removed" => (Some(Shape::Away), "was removed"),
        "task-killed" => (None, "was killed"),
        "quota-set" => (None, "has another quota"),
        "weight-set" => (None, "has another weight"),
        // What frameworks report has words of their own.
        other => (None, other),
    };
    let by = match &event.framework {
        Some(framework) if *framework != event.subject => format!(" ({})", name(framework)),
        _ => String::new(),
    };
    let more = if event.message.is_empty() {
        String::new()
    } else {
        format!(": {}", plain(&event.message))
    };
    (shape, format!("{}{by}{more}", plain(text)))
}
