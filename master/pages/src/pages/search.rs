//! The search page, and the list of keyboard shortcuts.

use super::{PageContent, PageResult, View};
use crate::components::{Body, Cell, Head, Heading, Link, Row, Section, Table, TableCell};
use crate::links;
use crate::state_labels::{self, Shape};
use crate::text::{count, name, plain};

/// The maximum number of results of each kind.
const EACH: usize = 8;

/// The searchable commands and pages, with their URLs.
static COMMANDS: [(&str, &str); 14] = [
    ("Drain an agent", "/ui/agents"),
    ("Deactivate an agent", "/ui/agents"),
    ("Kill a task", "/ui/tasks?state=running"),
    ("Scale a service", "/ui/services"),
    ("Restart a service", "/ui/services"),
    ("Roll back a service", "/ui/services"),
    ("Stop a streaming job", "/ui/streaming"),
    ("Rescale a streaming job", "/ui/streaming"),
    ("Tear down a framework", "/ui/frameworks"),
    ("Set the quota of a role", "/ui/roles"),
    ("Failed tasks", "/ui/tasks?state=failed"),
    ("Planned maintenance", "/ui/maintenance"),
    ("The group of masters", "/ui/masters"),
    ("Recent events", "/ui/events"),
];

/// A search result.
struct Hit {
    link: Link,
    state: Option<(Shape, &'static str)>,
    more: String,
}

/// Ranks a match: exact, prefix or substring. Lower is better.
fn fit(text: &str, wanted: &str) -> Option<u8> {
    let text = text.to_lowercase();
    match text.find(wanted)? {
        0 if text.len() == wanted.len() => Some(0),
        0 => Some(1),
        _ => Some(2),
    }
}

/// Returns the best matches and the total count.
fn best<'a, T>(
    things: impl Iterator<Item = &'a T>,
    names: impl Fn(&'a T) -> Vec<&'a str>,
    wanted: &str,
) -> (Vec<&'a T>, usize) {
    let rank = |thing: &'a T| names(thing).iter().filter_map(|name| fit(name, wanted)).min();
    let mut hits: Vec<(u8, &'a T)> = things.filter_map(|thing| Some((rank(thing)?, thing))).collect();
    let all = hits.len();
    hits.sort_by_key(|(rank, _)| *rank);
    (hits.into_iter().take(EACH).map(|(_, thing)| thing).collect(), all)
}

pub(super) fn show(view: &View<'_>) -> PageResult {
    let (model, asked) = (view.model, view.query.get("q").unwrap_or_default().trim());
    if asked.is_empty() {
        let answer = Heading {
            title: "Search".to_owned(),
            line: "Enter any part of the name or id of an agent, task, framework or role.".to_owned(),
            ..Heading::default()
        };
        return PageContent {
            answer,
            ..PageContent::default()
        }
        .into();
    }
    let wanted = asked.to_lowercase();
    let mut sections = Vec::new();
    let mut found = 0;
    let mut add = |id, title: &str, hits: Vec<Hit>, all: usize| {
        found += all;
        if !hits.is_empty() {
            let note = if all > hits.len() {
                format!("{} of {}", hits.len(), count(all as u64))
            } else {
                String::new()
            };
            sections.push(Section::new(id, title, Body::Table(table(hits))).note(note));
        }
    };
    let (agents, all) = best(
        model.agents.iter(),
        |agent| vec![agent.host.as_str(), agent.id.as_str()],
        &wanted,
    );
    let hit = |agent: &&crate::model::Agent| Hit {
        link: Link::new(name(&agent.host), links::agent(&agent.id)),
        state: Some(state_labels::agent(agent.state)),
        more: name(&agent.id),
    };
    add("agents", "Agents", agents.iter().map(hit).collect(), all);
    let (frameworks, all) = best(
        model.frameworks.iter(),
        |framework| vec![framework.name.as_str(), framework.id.as_str()],
        &wanted,
    );
    let hit = |framework: &&crate::model::Framework| Hit {
        link: Link::new(name(&framework.name), links::framework(&framework.id)),
        state: Some(state_labels::framework(framework.state)),
        more: name(&framework.id),
    };
    add("frameworks", "Frameworks", frameworks.iter().map(hit).collect(), all);
    let (subjects, all) = best(model.subjects.iter(), |subject| vec![subject.name.as_str()], &wanted);
    let hit = |subject: &&crate::model::Workload| Hit {
        link: Link::new(name(&subject.name), links::subject(subject)),
        state: Some((state_labels::condition(subject.condition), "")),
        more: plain(&subject.text),
    };
    add("subjects", "Services and jobs", subjects.iter().map(hit).collect(), all);
    let names: Vec<&String> = model.roles.keys().collect();
    let (roles, all) = best(names.iter(), |role| vec![role.as_str()], &wanted);
    let hit = |role: &&&String| Hit {
        link: Link::new(name(role), links::role(role)),
        state: None,
        more: String::new(),
    };
    add("roles", "Roles", roles.iter().map(hit).collect(), all);
    let (tasks, all) = best(
        model.tasks.iter(),
        |task| vec![task.id.as_str(), task.name.as_str()],
        &wanted,
    );
    let hit = |task: &&crate::model::Task| Hit {
        link: Link::new(name(&task.id), links::task(&task.framework_id, &task.id)),
        state: Some(state_labels::task(task.state)),
        more: task
            .framework
            .map_or_else(String::new, |at| name(&model.frameworks[at].name)),
    };
    add("tasks", "Tasks", tasks.iter().map(hit).collect(), all);
    let (commands, all) = best(COMMANDS.iter(), |command| vec![command.0], &wanted);
    let hit = |(text, href): &&(&str, &str)| Hit {
        link: Link::new(*text, *href),
        state: None,
        more: String::new(),
    };
    add(
        "commands",
        "Commands and pages",
        commands.iter().map(hit).collect(),
        all,
    );
    let title = match found {
        0 => format!("No results for {}", name(asked)),
        1 => format!("1 result for {}", name(asked)),
        found => format!("{} results for {}", count(found as u64), name(asked)),
    };
    let line = match found {
        0 => "Tasks that completed long ago are no longer listed.".to_owned(),
        _ => String::new(),
    };
    // Redirect straight to a single result.
    let only = sections.iter().find_map(|section| match &section.body {
        Body::Table(table) if found == 1 => table.rows.first(),
        _ => None,
    });
    if let Some(Cell::Link(link)) = only.and_then(|row| row.cells.get(1)).map(|placed| &placed.cell) {
        return PageResult::Redirect(link.href.clone());
    }
    PageContent {
        answer: Heading {
            title,
            line,
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
    .into()
}

fn table(hits: Vec<Hit>) -> Table {
    let place = |class, cell| TableCell { class, cell };
    let head = |text| Head {
        text,
        class: "",
        href: String::new(),
        sorted: "",
    };
    let row = |hit: Hit| Row {
        key: hit.link.href.clone(),
        cells: vec![
            place(
                "",
                hit.state
                    .map_or_else(Cell::none, |(shape, word)| Cell::State(shape, word.to_owned())),
            ),
            place("", Cell::Link(hit.link)),
            place("long", Cell::Quiet(hit.more)),
        ],
    };
    Table {
        heads: vec![head("State"), head("Name"), head("Details")],
        rows: hits.into_iter().map(row).collect(),
        ..Table::default()
    }
}

/// Builds the list of keyboard shortcuts.
pub(super) fn keys() -> PageContent {
    let keys = [
        ("/", "search by name"),
        ("?", "this list"),
        ("Esc", "close a dialog or leave a field"),
        (
            "g then c, a, t, s, j, f, r, o",
            "go to the cluster, agents, tasks, services, streaming jobs, frameworks, roles, offers",
        ),
    ];
    let pair = |(key, what): (&str, &str)| (key.to_owned(), Cell::Text(what.to_owned()));
    let pairs = Body::Pairs(keys.map(pair).into());
    let line = "Shortcuts are disabled while you type, and with Ctrl, Alt or Meta.".to_owned();
    let answer = Heading {
        title: "Keyboard shortcuts".to_owned(),
        line,
        ..Heading::default()
    };
    PageContent {
        answer,
        sections: vec![Section::new("keys", "", pairs)],
        ..PageContent::default()
    }
}
