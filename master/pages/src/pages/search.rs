//! The search page, and the list of keyboard shortcuts.

use super::{PageContent, PageResult, View};
use crate::components::{Body, Cell, Heading, Link, Row, Section, Table, table_cell};
use crate::links;
use crate::state_labels::{self, Icon};
use crate::text::{count, name, plain};

/// The maximum number of results of each kind.
const RESULTS_PER_KIND: usize = 8;

/// The searchable commands and pages, with their URLs.
static COMMANDS: [(&str, &str); 16] = [
    ("Drain an agent", "/ui/agents"),
    ("Deactivate an agent", "/ui/agents"),
    ("Kill a task", "/ui/tasks?state=running"),
    ("Scale a service", "/ui/services"),
    ("Restart a service", "/ui/services"),
    ("Roll back a service", "/ui/services"),
    ("Cancel a batch job", "/ui/jobs"),
    ("Retry a batch job", "/ui/jobs"),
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
struct SearchResult {
    link: Link,
    state: Option<(Icon, &'static str)>,
    details: String,
}

/// Ranks a match: exact, prefix or substring. Lower is better.
fn match_rank(text: &str, needle: &str) -> Option<u8> {
    let text = text.to_lowercase();
    match text.find(needle)? {
        0 if text.len() == needle.len() => Some(0),
        0 => Some(1),
        _ => Some(2),
    }
}

/// Returns the best matches and the total count.
fn best_matches<'a, T>(
    items: impl Iterator<Item = &'a T>,
    names: impl Fn(&'a T) -> Vec<&'a str>,
    needle: &str,
) -> (Vec<&'a T>, usize) {
    let rank = |item: &'a T| names(item).iter().filter_map(|name| match_rank(name, needle)).min();
    let mut results: Vec<(u8, &'a T)> = items.filter_map(|item| Some((rank(item)?, item))).collect();
    let total = results.len();
    results.sort_by_key(|(rank, _)| *rank);
    (
        results
            .into_iter()
            .take(RESULTS_PER_KIND)
            .map(|(_, item)| item)
            .collect(),
        total,
    )
}

pub(super) fn show(view: &View<'_>) -> PageResult {
    let (model, requested) = (view.model, view.query.get("q").unwrap_or_default().trim());
    if requested.is_empty() {
        let heading = Heading::new(
            "Search",
            "Enter any part of the name or id of an agent, task, framework or role.",
        );
        return PageContent {
            heading,
            ..PageContent::default()
        }
        .into();
    }
    let needle = requested.to_lowercase();
    let mut sections = Vec::new();
    let mut match_count = 0;
    let mut add = |id, title: &str, results: Vec<SearchResult>, total: usize| {
        match_count += total;
        if !results.is_empty() {
            let note = if total > results.len() {
                format!("{} of {}", results.len(), count(total as u64))
            } else {
                String::new()
            };
            sections.push(Section::new(id, title, Body::Table(table(results))).note(note));
        }
    };
    let (agents, total) = best_matches(
        model.agents.iter(),
        |agent| vec![agent.host.as_str(), agent.id.as_str()],
        &needle,
    );
    let result = |agent: &&crate::model::Agent| SearchResult {
        link: Link::new(name(&agent.host), links::agent(&agent.id)),
        state: Some(state_labels::agent(agent.state)),
        details: name(&agent.id),
    };
    add("agents", "Agents", agents.iter().map(result).collect(), total);
    let (frameworks, total) = best_matches(
        model.frameworks.iter(),
        |framework| vec![framework.name.as_str(), framework.id.as_str()],
        &needle,
    );
    let result = |framework: &&crate::model::Framework| SearchResult {
        link: Link::new(name(&framework.name), links::framework(&framework.id)),
        state: Some(state_labels::framework(framework.state)),
        details: name(&framework.id),
    };
    add(
        "frameworks",
        "Frameworks",
        frameworks.iter().map(result).collect(),
        total,
    );
    let (workloads, total) = best_matches(model.workloads.iter(), |workload| vec![workload.name.as_str()], &needle);
    let result = |workload: &&crate::model::Workload| SearchResult {
        link: Link::new(name(&workload.name), links::workload(workload)),
        state: Some((state_labels::condition(workload.condition), "")),
        details: plain(&workload.text),
    };
    add(
        "subjects",
        "Services and jobs",
        workloads.iter().map(result).collect(),
        total,
    );
    let names: Vec<&String> = model.roles.keys().collect();
    let (roles, total) = best_matches(names.iter(), |role| vec![role.as_str()], &needle);
    let result = |role: &&&String| SearchResult {
        link: Link::new(name(role), links::role(role)),
        state: None,
        details: String::new(),
    };
    add("roles", "Roles", roles.iter().map(result).collect(), total);
    let (tasks, total) = best_matches(
        model.tasks.iter(),
        |task| vec![task.id.as_str(), task.name.as_str()],
        &needle,
    );
    let result = |task: &&crate::model::Task| SearchResult {
        link: Link::new(name(&task.id), links::task(&task.framework_id, &task.id)),
        state: Some(state_labels::task(task.state)),
        details: task
            .framework
            .map_or_else(String::new, |at| name(&model.frameworks[at].name)),
    };
    add("tasks", "Tasks", tasks.iter().map(result).collect(), total);
    let (commands, total) = best_matches(COMMANDS.iter(), |command| vec![command.0], &needle);
    let result = |(text, href): &&(&str, &str)| SearchResult {
        link: Link::new(*text, *href),
        state: None,
        details: String::new(),
    };
    add(
        "commands",
        "Commands and pages",
        commands.iter().map(result).collect(),
        total,
    );
    let title = match match_count {
        0 => format!("No results for {}", name(requested)),
        1 => format!("1 result for {}", name(requested)),
        match_count => format!("{} results for {}", count(match_count as u64), name(requested)),
    };
    let line = match match_count {
        0 => "Tasks that completed long ago are no longer listed.".to_owned(),
        _ => String::new(),
    };
    // Redirect straight to a single result.
    let only = sections.iter().find_map(|section| match &section.body {
        Body::Table(table) if match_count == 1 => table.rows.first(),
        _ => None,
    });
    if let Some(Cell::Link(link)) = only.and_then(|row| row.cells.get(1)).map(|placed| &placed.cell) {
        return PageResult::Redirect(link.href.clone());
    }
    PageContent::new(Heading::new(title, line), sections).into()
}

fn table(results: Vec<SearchResult>) -> Table {
    let row = |result: SearchResult| Row {
        key: result.link.href.clone(),
        cells: vec![
            table_cell(
                "",
                result
                    .state
                    .map_or_else(Cell::none, |(icon, label)| Cell::State(icon, label.to_owned())),
            ),
            table_cell("", Cell::Link(result.link)),
            table_cell("long", Cell::Muted(result.details)),
        ],
    };
    let headers = [("State", ""), ("Name", ""), ("Details", "")];
    Table::new(&headers, results.into_iter().map(row), "")
}

/// Builds the list of keyboard shortcuts.
pub(super) fn keys() -> PageContent {
    let keys = [
        ("/", "search by name"),
        ("?", "this list"),
        ("Esc", "close a dialog or leave a field"),
        (
            "g then c, a, t, s, b, j, f, r, o",
            "go to the cluster, agents, tasks, services, batch jobs, streaming jobs, frameworks, roles, offers",
        ),
    ];
    let pair = |(key, description): (&str, &str)| (key.to_owned(), Cell::Text(description.to_owned()));
    let pairs = Body::Pairs(keys.map(pair).into());
    let line = "Shortcuts are disabled while you type, and with Ctrl, Alt or Meta.".to_owned();
    let heading = Heading::new("Keyboard shortcuts", line);
    PageContent::new(heading, vec![Section::new("keys", "", pairs)])
}
