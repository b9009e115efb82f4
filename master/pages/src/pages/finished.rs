//! The list of finished tasks, and the sections of other pages that show some.

use proffer_proto::internal::tasks::record::Sandbox;

use super::{PageContent, View, removable_filter};
use crate::components::{Body, Cell, Choice, Filter, Heading, Link, Section, Table};
use crate::history::{self, OUTCOMES};
use crate::links;
use crate::model::{Task, Workload};
use crate::state_labels;
use crate::text::{bytes, duration, name, plain};

/// The filters that come from links, with their labels.
const FILTERS: [(&str, &str); 6] = [
    ("framework", "Framework"),
    ("agent", "Agent"),
    ("role", "Role"),
    ("workload", "Workload"),
    ("kind", "Kind"),
    ("run", "Run"),
];

pub(super) fn list(view: &View<'_>) -> PageContent {
    let query = view.query;
    let chip = |key: &str, text: &str| Choice {
        text: text.to_owned(),
        count: String::new(),
        href: query.with(&[("state", key)]),
        selected: query.get("state").unwrap_or_default() == key,
    };
    let mut choices = vec![chip("", "All")];
    choices.extend(OUTCOMES.map(|(key, text, _)| chip(key, text)));
    choices.extend(
        FILTERS
            .iter()
            .filter_map(|(key, text)| removable_filter(query, key, text)),
    );
    let result = view.extras.finished.as_ref().and_then(|result| result.as_ref().ok());
    let next = result.and_then(|result| result.next.as_deref());
    let mut sections = vec![Section::table(
        "list",
        "",
        Table {
            filter: Some(Filter::new(query, "Start of an id")),
            choices,
            ..table(view, view.extras.finished_tasks().iter())
        },
    )];
    let pages = [
        query.has("after").then(|| Link::new("Latest", query.with(&[]))),
        next.map(|next| Link::new("Older", query.with(&[("after", next)]))),
    ];
    let pages: Vec<Cell> = pages.into_iter().flatten().map(Cell::Link).collect();
    sections.extend((!pages.is_empty()).then(|| Section::new("pages", "", Body::Paragraph(pages))));
    let heading = Heading {
        breadcrumbs: vec![Link::new("Tasks", "/ui/tasks")],
        ..Heading::new("Finished tasks", gaps(view).unwrap_or_default())
    };
    PageContent::new(heading, sections)
}

/// Returns why the search may have missed tasks.
pub(super) fn gaps(view: &View<'_>) -> Option<String> {
    match view.extras.finished.as_ref()? {
        Ok(result) => result.gaps(),
        Err(error) => Some(format!("Failed to search for finished tasks: {}", plain(error))),
    }
}

/// Builds a section with tasks, unless there are none and the search was complete. `all` is the URL of the full list.
pub(super) fn section<'a>(
    view: &View<'_>,
    (id, title): (&'static str, &str),
    tasks: impl Iterator<Item = &'a Task>,
    all: String,
) -> Option<Section> {
    let (table, gaps) = (table(view, tasks), gaps(view));
    let is_shown = !table.rows.is_empty() || gaps.is_some();
    let section = Section::table(id, title, table).note(gaps.unwrap_or_default());
    is_shown.then(|| section.more("All finished tasks", all))
}

/// Builds the section with the tasks that the page's search has found.
pub(super) fn latest(view: &View<'_>, filters: &[(&str, &str)]) -> Option<Section> {
    let tasks = view.extras.finished_tasks().iter();
    section(view, ("ended", "Finished tasks"), tasks, links::history(filters))
}

pub(super) fn of_workload(view: &View<'_>, workload: &Workload) -> Option<Section> {
    latest(
        view,
        &[
            ("framework", &workload.framework_id),
            ("workload", workload.plain_name()),
            ("role", workload.distinguishing_role().unwrap_or_default()),
        ],
    )
}

fn table<'a>(view: &View<'_>, tasks: impl Iterator<Item = &'a Task>) -> Table {
    let row = |task: &Task| {
        let (icon, state) = state_labels::task(task.state);
        let last = task.statuses.last();
        let text = |text: Option<String>| text.map_or_else(Cell::none, Cell::Text);
        let cells = [
            Cell::State(icon, state.to_owned()),
            Cell::named(&task.id, links::task(&task.framework_id, &task.id)),
            host(view, task),
            Cell::time(task.start_time(), view.now),
            Cell::time(task.update_time().filter(|_| task.has_finished()), view.now),
            text(last.and_then(|status| status.cpu_time).map(duration)),
            text(last.and_then(|status| status.memory_peak).map(bytes)),
            output(view, task),
            Cell::Text(name(&state_labels::reason(task))),
        ];
        // A task id may be reused.
        let key = format!(
            "{}/{}/{}",
            task.framework_id,
            task.id,
            task.start_time().unwrap_or_default()
        );
        (plain(&key), cells)
    };
    let headers = [
        ("State", ""),
        ("Task", ""),
        ("Agent", ""),
        ("Started", "num"),
        ("Ended", "num"),
        ("CPU time", "num"),
        ("Peak memory", "num"),
        ("Files", ""),
        ("Cause", "message"),
    ];
    Table::new(headers, tasks.map(row), "No finished task was found.")
}

/// Returns a task's host, as a link while the agent exists.
pub(super) fn host(view: &View<'_>, task: &Task) -> Cell {
    match (task.agent, history::host(view.model, task)) {
        (Some(index), _) => Cell::agent(Some(&view.model.agents[index])),
        (None, "") => Cell::Mono(plain(&task.agent_id)),
        (None, host) => Cell::Text(name(host)),
    }
}

/// Returns a link to a task's output, or the reason why it has none.
fn output(view: &View<'_>, task: &Task) -> Cell {
    let note = |text: &str| Cell::Muted(text.to_owned());
    match task.stored.as_ref().map(|stored| stored.sandbox) {
        Some(Sandbox::Collected) => note("collected"),
        Some(Sandbox::NeverCreated) => note("none"),
        Some(Sandbox::AgentDown) => note("agent is down"),
        Some(Sandbox::AgentRemoved) => note("agent was removed"),
        _ if view.viewer.may_read(view.model, task).is_err() => Cell::none(),
        _ => Cell::Link(Link::new("output", links::file(&task.framework_id, &task.id, "stdout"))),
    }
}
