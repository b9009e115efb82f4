//! Helpers shared by the pages of workloads. A workload is a service, a job or another object whose status a
//! scheduler publishes to the master.

use super::{PageContent, PageResult, View, finished, not_found, with_empty_text};
use crate::components::{Body, Cell, Filter, Heading, Link, Section, Table};
use crate::links;
use crate::model::{FrameworkState, SERVICE, Task, Workload, WorkloadMetric};
use crate::pagination::{Column, Key, List};
use crate::state_labels::{self, Icon};
use crate::text::{bytes, count, duration, name, plain, pluralize};

pub(super) type Col<'a> = Column<'a, &'a Workload>;

/// Returns the leading columns of a workload table.
fn first_columns<'a>(title: &'static str) -> Vec<Col<'a>> {
    vec![
        // Worst first.
        Col::text(
            "state",
            "State",
            |workload| Key::Number(state_labels::condition(workload.condition) as i64),
            |workload| Cell::State(state_labels::condition(workload.condition), name(&workload.state)),
        ),
        Col::link(
            "name",
            title,
            |workload| &workload.name,
            |workload| links::workload(workload),
        ),
    ]
}

/// Returns the trailing columns of a workload table.
fn last_columns<'a>(view: &View<'a>) -> Vec<Col<'a>> {
    let now = view.now;
    vec![
        Col::role("role", |workload| &workload.role),
        Col::time("since", "Since", now, |workload| workload.since),
    ]
}

/// Returns a column for a metric.
pub(super) fn metric<'a>(key: &'static str, title: &'static str) -> Col<'a> {
    Col::number(
        key,
        title,
        move |workload| workload.number(key).into(),
        move |workload| formatted_metric(workload, key).map_or_else(Cell::none, Cell::Text),
    )
}

/// Formats the metric with this name, if the workload has it.
pub(super) fn formatted_metric(workload: &Workload, name: &str) -> Option<String> {
    let metric = workload.metrics.iter().find(|metric| metric.name == name);
    metric.map(format_metric)
}

/// Formats a metric with its unit.
fn format_metric(metric: &WorkloadMetric) -> String {
    let rounded = metric.value.max(0.0) as u64;
    match metric.unit.as_str() {
        "" if metric.value.fract() == 0.0 => count(rounded),
        "" => format!("{:.1}", metric.value),
        "s" => seconds(metric.value),
        "ms" => duration(i64::try_from(rounded).unwrap_or(i64::MAX)),
        "bytes" => bytes(rounded),
        unit => format!("{} {}", count(rounded), name(unit)),
    }
}

/// Formats a duration given in seconds, such as `340 ms`.
pub(super) fn seconds(seconds: f64) -> String {
    duration((seconds * 1000.0).round() as i64)
}

/// Builds the page that lists the workloads of a kind, with a name filter and the columns specific to that kind.
pub(super) fn list<'a>(view: &View<'a>, kind: &'a str, specific: Vec<Col<'a>>, empty_text: &str) -> PageContent {
    let (title, noun) = if kind == SERVICE {
        ("Service", "service")
    } else {
        ("Job", "job")
    };
    let mut rows: Vec<&Workload> = view.model.workloads_of_kind(kind).collect();
    let (heading, total) = (headline(&rows, noun), rows.len() as u64);
    let needle = view.query.get("q").unwrap_or_default().to_lowercase();
    rows.retain(|workload| workload.name.to_lowercase().contains(&needle));
    let columns = [first_columns(title), specific, last_columns(view)];
    let list = List {
        columns: columns.into_iter().flatten().collect(),
        id: |workload| (&workload.name, &workload.framework_id),
        order: "state",
    };
    let table = Table {
        filter: Some(Filter::new(view.query, "Name")),
        ..list.table(rows, view.query)
    };
    let table = with_empty_text(table, total, &format!("{noun}s"), empty_text, view.query);
    PageContent::table(heading, table)
}

/// Returns the heading of a workload list.
fn headline(workloads: &[&Workload], noun: &str) -> Heading {
    let unhealthy = workloads
        .iter()
        .filter(|workload| state_labels::condition(workload.condition) <= Icon::Warn);
    let title = match (workloads.len() as u64, unhealthy.count()) {
        (0, _) => format!("No {noun}s"),
        (workloads, 0) => pluralize(workloads, noun),
        (workloads, 1) => format!("1 of {} needs attention", pluralize(workloads, noun)),
        (workloads, unhealthy) => format!("{unhealthy} of {} need attention", pluralize(workloads, noun)),
    };
    Heading::new(title, "")
}

/// Finds a workload by name. Its framework may be given by id, id prefix or name.
pub(super) fn find<'a>(
    view: &View<'a>,
    kind: &'a str,
    framework: &str,
    id: &str,
) -> Result<&'a Workload, Box<PageResult>> {
    let matches_framework = |workload: &&Workload| {
        workload.framework_id == framework
            || !framework.is_empty() && workload.framework_id.starts_with(framework)
            || workload.framework == framework
    };
    let all = view.model.workloads_of_kind(kind).filter(matches_framework);
    // The name of a batch job gains or loses its team when another team starts or stops using it.
    let mut renamed = all.clone().filter(|workload| match id.split_once('/') {
        Some((team, name)) => name == workload.name && team == proffer_proto::roles::team(&workload.role),
        None => id == workload.plain_name(),
    });
    let renamed = renamed.next().filter(|_| renamed.next().is_none());
    match all.clone().find(|workload| workload.name == id).or(renamed) {
        Some(workload) if workload.framework_id == framework && workload.name == id => Ok(workload),
        Some(workload) => Err(Box::new(PageResult::Redirect(links::workload(workload)))),
        None => {
            let noun = if kind == SERVICE { "service" } else { "job" };
            let mut content = not_found(format!("There is no {noun} {}", name(id)));
            let filters = [("kind", kind), ("workload", id)];
            content.sections.extend(finished::latest(view, &filters));
            Err(Box::new(content.into()))
        }
    }
}

/// Returns the workload that a task belongs or belonged to.
pub(super) fn of_task<'a>(view: &View<'a>, task: &Task) -> Option<&'a Workload> {
    let workloads = view.model.workloads.iter();
    let mut workloads = workloads.filter(|workload| workload.framework_id == task.framework_id);
    workloads.find(|workload| workload.owns(task) || workload.instances.iter().any(|instance| instance.task == task.id))
}

/// Returns the heading of a workload's page.
pub(super) fn heading(view: &View<'_>, workload: &Workload, breadcrumbs: Link, actions: Vec<Link>) -> Heading {
    let framework = view.model.framework(&workload.framework_id);
    let is_disconnected = framework.is_some_and(|framework| framework.state != FrameworkState::Active);
    let line = match is_disconnected {
        true => "Its scheduler is disconnected; this is the last reported state.".to_owned(),
        false => plain(&workload.reason),
    };
    Heading {
        breadcrumbs: vec![breadcrumbs],
        icon: Some(state_labels::condition(workload.condition)),
        title: plain(workload.text.trim_end_matches('.')),
        line,
        actions,
    }
}

/// Builds the details section.
pub(super) fn details(view: &View<'_>, workload: &Workload) -> Section {
    let framework = Cell::named(&workload.framework, links::framework(&workload.framework_id));
    let pairs = [
        ("Framework", framework),
        ("Role", Cell::named(&workload.role, links::role(&workload.role))),
        ("In this state since", Cell::time(workload.since, view.now)),
    ];
    Section::new("about", "Details", Body::pairs(pairs))
}

/// Builds the table of all workloads of a framework.
pub(super) fn of_framework<'a>(view: &View<'a>, framework_id: &'a str) -> Option<Section> {
    let workloads = view.model.workloads.iter();
    let workloads: Vec<&Workload> = workloads
        .filter(|workload| workload.framework_id == framework_id)
        .collect();
    if workloads.is_empty() {
        return None;
    }
    let number = count(workloads.len() as u64);
    let mut columns = first_columns("Name");
    columns.extend([
        Col::name("kind", "Kind", |workload| &workload.kind),
        Col::text(
            "text",
            "Summary",
            |workload| Key::Text(&workload.text),
            |workload| Cell::Text(plain(&workload.text)),
        )
        .class("long"),
        Col::text(
            "figures",
            "Metrics",
            |workload| Key::Text(&workload.name),
            |workload| {
                let metrics = workload.metrics.iter().take(4);
                let metrics = metrics.map(|metric| format!("{} {}", name(&metric.name), format_metric(metric)));
                Cell::Muted(metrics.collect::<Vec<_>>().join(", "))
            },
        )
        .class("long"),
    ]);
    columns.extend(last_columns(view));
    let list = List {
        columns,
        id: |workload| (&workload.name, &workload.kind),
        order: "state",
    };
    let table = list.table(workloads, view.query);
    Some(Section::table("runs", "Workloads", table).note(number))
}
