//! The page of recent cluster events, newest first.

use super::{PageContent, View};
use crate::components::{Body, Cell, Heading, Line, Link, Section};
use crate::links;
use crate::model::Event;
use crate::state_labels::Shape;
use crate::text::{clock, name, plain, things, whole_time};

/// The number of events on the page.
const EVENTS: usize = 200;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let lines = lines(view, EVENTS);
    let title = match lines.len() {
        0 => "No events yet".to_owned(),
        number => format!("The latest {}", things(number as u64, "change")),
    };
    let line = "Starts and exits of ordinary tasks are not listed. `proffer events -f` follows events in a terminal."
        .to_owned();
    let body = match lines.is_empty() {
        true => Body::Words(vec![Cell::Quiet(
            "Events such as agents and frameworks joining or leaving are listed here.".to_owned(),
        )]),
        false => Body::Feed(lines),
    };
    let answer = Heading {
        above: vec![Link::new("Cluster", "/ui/")],
        title,
        line,
        ..Heading::default()
    };
    PageContent {
        answer,
        sections: vec![Section::new("list", "", body)],
        ..PageContent::default()
    }
}

/// Formats the latest events.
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

/// Returns the URL of an event's object; empty if it has no page.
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

/// Returns an event's symbol and the text that follows the object's name.
fn words(event: &Event) -> (Option<Shape>, String) {
    let (shape, text) = match event.kind.as_str() {
        "master-elected" => (None, "was elected leader"),
        "master-joined" => (None, "joined the group of masters"),
        "master-left" => (None, "left the group of masters"),
        "agent-joined" => (None, "joined the cluster"),
        "agent-away" => (Some(Shape::Warn), "does not answer"),
        "agent-unreachable" => (Some(Shape::Bad), "is unreachable"),
        "agent-back" => (None, "reconnected"),
        "agent-left" => (None, "left the cluster"),
        "agent-gone" => (Some(Shape::Away), "is gone"),
        "agent-draining" => (None, "is draining"),
        "agent-drained" => (None, "is drained"),
        "agent-deactivated" => (None, "was deactivated"),
        "agent-reactivated" => (None, "was reactivated"),
        "maintenance-planned" => (None, "is scheduled for maintenance"),
        "maintenance-moved" => (None, "had its maintenance rescheduled"),
        "maintenance-cancelled" => (None, "had its maintenance cancelled"),
        "machine-down" => (Some(Shape::Away), "went down for maintenance"),
        "machine-up" => (None, "is up again"),
        "framework-joined" => (None, "subscribed"),
        "framework-away" => (Some(Shape::Warn), "disconnected"),
        "framework-back" => (None, "reconnected"),
        "framework-removed" => (Some(Shape::Away), "was removed"),
        "task-killed" => (None, "was killed"),
        "quota-set" => (None, "has a new quota"),
        "weight-set" => (None, "has a new weight"),
        // Events that frameworks report are shown by their kind.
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
