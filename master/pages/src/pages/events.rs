//! The page of recent cluster events, newest first.

use super::{PageContent, View};
use crate::components::{Body, FeedEntry, Heading, Link, Section};
use crate::links;
use crate::model::Event;
use crate::state_labels::Icon;
use crate::text::{clock, name, plain, pluralize, timestamp};

/// The number of events on the page.
const EVENTS_MAX: usize = 200;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let lines = lines(view, EVENTS_MAX);
    let title = match lines.len() {
        0 => "No events yet".to_owned(),
        number => format!("The latest {}", pluralize(number as u64, "change")),
    };
    let line = "Starts and exits of ordinary tasks are not listed. `proffer events -f` follows events in a terminal.";
    let body = match lines.is_empty() {
        true => Body::note("Events such as agents and frameworks joining or leaving are listed here."),
        false => Body::Feed(lines),
    };
    let heading = Heading {
        breadcrumbs: vec![Link::new("Cluster", "/ui/")],
        ..Heading::new(title, line)
    };
    PageContent::new(heading, vec![Section::new("list", "", body)])
}

/// Formats the latest events.
pub(super) fn lines(view: &View<'_>, limit: usize) -> Vec<FeedEntry> {
    feed(view, view.model.events.iter().rev().take(limit))
}

/// Builds the section with the events of the page's workload, if it has any.
pub(super) fn of_workload(view: &View<'_>) -> Option<Section> {
    let lines = feed(view, view.extras.events.iter().rev());
    (!lines.is_empty()).then(|| Section::new("events", "Events", Body::Feed(lines)))
}

fn feed<'a>(view: &View<'_>, latest: impl Iterator<Item = &'a Event>) -> Vec<FeedEntry> {
    let line = |event: &Event| {
        let (icon, text) = describe(event);
        FeedEntry {
            at: (clock(event.at, view.now), timestamp(event.at)),
            icon,
            subject: Some(Link::new(name(&event.subject), object_url(event))),
            text,
        }
    };
    latest.map(line).collect()
}

/// Returns the URL of an event's object; empty if it has no page.
fn object_url(event: &Event) -> String {
    match (event.kind.as_str(), &event.agent_id, &event.framework_id) {
        ("task-killed" | "task-out-of-memory", _, Some(framework)) => links::task(framework, &event.subject),
        (_, Some(agent), _) => links::agent(agent),
        (_, _, Some(framework)) => links::framework(framework),
        (kind, ..) if kind.starts_with("master-") => "/ui/masters".to_owned(),
        (kind, ..) if kind.starts_with("quota-") || kind.starts_with("weight-") => links::role(&event.subject),
        // The kinds `maintenance-*` and `machine-*`.
        (kind, ..) if kind.starts_with("ma") => "/ui/maintenance".to_owned(),
        _ => String::new(),
    }
}

/// Returns an event's symbol and the text that follows the object's name.
fn describe(event: &Event) -> (Option<Icon>, String) {
    let (icon, text) = match event.kind.as_str() {
        "master-elected" => (None, "was elected leader"),
        "master-joined" => (None, "joined the group of masters"),
        "master-left" => (None, "left the group of masters"),
        "agent-joined" => (None, "joined the cluster"),
        "agent-away" => (Some(Icon::Warn), "is unresponsive"),
        "agent-unreachable" => (Some(Icon::Bad), "is unreachable"),
        "agent-back" => (None, "reconnected"),
        "volumes-adopted" => (None, "brought back volumes"),
        "agent-left" => (None, "left the cluster"),
        "agent-gone" => (Some(Icon::Away), "is gone"),
        "agent-draining" => (None, "is draining"),
        "agent-drained" => (None, "is drained"),
        "agent-deactivated" => (None, "was deactivated"),
        "agent-reactivated" => (None, "was reactivated"),
        "maintenance-planned" => (None, "is scheduled for maintenance"),
        "maintenance-moved" => (None, "had its maintenance rescheduled"),
        "maintenance-cancelled" => (None, "had its maintenance cancelled"),
        "machine-down" => (Some(Icon::Away), "went down for maintenance"),
        "machine-up" => (None, "is up again"),
        "framework-joined" => (None, "subscribed"),
        "framework-away" => (Some(Icon::Warn), "disconnected"),
        "framework-back" => (None, "reconnected"),
        "framework-removed" => (Some(Icon::Away), "was removed"),
        "task-killed" => (None, "was killed"),
        "task-out-of-memory" => (Some(Icon::Bad), "was killed at its memory limit"),
        "quota-set" => (None, "has a new quota"),
        "weight-set" => (None, "has a new weight"),
        // Events that frameworks report are shown by their kind.
        other => (None, other),
    };
    let reporter = match &event.framework {
        Some(framework) if *framework != event.subject => format!(" ({})", name(framework)),
        _ => String::new(),
    };
    let details = if event.message.is_empty() {
        String::new()
    } else {
        format!(": {}", plain(&event.message))
    };
    (icon, format!("{}{reporter}{details}", plain(text)))
}
