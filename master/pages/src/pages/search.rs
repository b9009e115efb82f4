//! The search page, and the list of keyboard shortcuts.

use super::{PageContent, PageResult, View, finished};
use crate::components::{Body, Cell, Heading, Link, Section, Table};
use crate::state_labels::{self, Icon};
use crate::text::{count, name, plain};
use crate::{history, links};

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

struct SearchResult {
    link: Link,
    state: Option<(Icon, &'static str)>,
    details: String,
}

impl From<Link> for SearchResult {
    fn from(link: Link) -> Self {
        Self {
            link,
            state: None,
            details: String::new(),
        }
    }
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

/// The results of one search, with a section for each kind of object.
#[derive(Default)]
struct Search {
    /// The search text, in lower case.
    needle: String,
    sections: Vec<Section>,
    match_count: usize,
    /// The URL of the best result of the section that was added last.
    best_url: Option<String>,
}

impl Search {
    /// Adds a section with the best matches among `items`, if there are any. An item is searched by its `names`.
    fn add<'a, T: 'a>(
        &mut self,
        (id, title): (&'static str, &str),
        items: impl IntoIterator<Item = &'a T>,
        names: impl Fn(&'a T) -> Vec<&'a str>,
        describe: impl Fn(&'a T) -> SearchResult,
    ) {
        let rank = |item| {
            names(item)
                .iter()
                .filter_map(|name| match_rank(name, &self.needle))
                .min()
        };
        let mut matches: Vec<_> = items.into_iter().filter_map(|item| Some((rank(item)?, item))).collect();
        matches.sort_by_key(|(rank, _)| *rank);
        let note = match matches.len() {
            0 => return,
            1..=RESULTS_PER_KIND => String::new(),
            total => format!("{RESULTS_PER_KIND} of {}", count(total as u64)),
        };
        let results: Vec<_> = matches
            .iter()
            .take(RESULTS_PER_KIND)
            .map(|(_, item)| describe(item))
            .collect();
        self.match_count += matches.len();
        self.best_url = Some(results[0].link.href.clone());
        self.sections.push(Section::table(id, title, table(results)).note(note));
    }
}

pub(super) fn show(view: &View<'_>) -> PageResult {
    let (model, requested) = (view.model, view.query.get("q").unwrap_or_default().trim());
    if requested.is_empty() {
        let line = "Enter any part of the name or id of an agent, task, framework or role.";
        return PageContent::new(Heading::new("Search", line), Vec::new()).into();
    }
    let mut search = Search {
        needle: requested.to_lowercase(),
        ..Search::default()
    };
    search.add(
        ("agents", "Agents"),
        &model.agents,
        |agent| vec![&agent.host, &agent.id],
        |agent| SearchResult {
            link: Link::new(name(&agent.host), links::agent(&agent.id)),
            state: Some(state_labels::agent(agent.state)),
            details: name(&agent.id),
        },
    );
    search.add(
        ("frameworks", "Frameworks"),
        &model.frameworks,
        |framework| vec![&framework.name, &framework.id],
        |framework| SearchResult {
            link: Link::new(name(&framework.name), links::framework(&framework.id)),
            state: Some(state_labels::framework(framework.state)),
            details: name(&framework.id),
        },
    );
    search.add(
        ("subjects", "Services and jobs"),
        &model.workloads,
        |workload| vec![&workload.name],
        |workload| SearchResult {
            link: Link::new(name(&workload.name), links::workload(workload)),
            state: Some((state_labels::condition(workload.condition), "")),
            details: plain(&workload.text),
        },
    );
    search.add(
        ("roles", "Roles"),
        model.roles.keys(),
        |role| vec![role],
        |role| Link::new(name(role), links::role(role)).into(),
    );
    let stored = view.extras.finished_tasks().iter();
    let stored = stored.filter(|task| model.task(&task.framework_id, &task.id).is_none());
    search.add(
        ("tasks", "Tasks"),
        model.tasks.iter().chain(stored),
        |task| vec![&task.id, &task.name],
        |task| SearchResult {
            link: Link::new(name(&task.id), links::task(&task.framework_id, &task.id)),
            state: Some(state_labels::task(task.state)),
            details: name(history::framework_name(model, task)),
        },
    );
    search.add(
        ("commands", "Commands and pages"),
        &COMMANDS,
        |(text, _)| vec![text],
        |(text, href)| Link::new(*text, *href).into(),
    );
    let gaps = finished::gaps(view);
    let mut heading = match (search.match_count, search.best_url) {
        (_, None) => Heading::new(
            format!("No results for {}", name(requested)),
            "Earlier tasks are found by the start of their id.",
        ),
        (1, Some(url)) => return PageResult::Redirect(url),
        (total, _) => Heading::new(format!("{} results for {}", count(total as u64), name(requested)), ""),
    };
    heading.line = gaps.unwrap_or(heading.line);
    if !view.extras.finished_tasks().is_empty() {
        heading.actions = vec![Link::new("All finished tasks", links::history(&[("q", requested)]))];
    }
    PageContent::new(heading, search.sections).into()
}

fn table(results: Vec<SearchResult>) -> Table {
    let row = |result: SearchResult| {
        let key = result.link.href.clone();
        let state = result.state.map(|(icon, label)| Cell::State(icon, label.to_owned()));
        let state = state.unwrap_or_else(Cell::none);
        (key, [state, Cell::Link(result.link), Cell::Muted(result.details)])
    };
    let headers = [("State", ""), ("Name", ""), ("Details", "long")];
    Table::new(headers, results.into_iter().map(row), "")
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
    let pairs = Body::pairs(keys.map(|(key, description)| (key, Cell::Text(description.to_owned()))));
    let line = "Shortcuts are disabled while you type, and with Ctrl, Alt or Meta.";
    let heading = Heading::new("Keyboard shortcuts", line);
    PageContent::new(heading, vec![Section::new("keys", "", pairs)])
}
