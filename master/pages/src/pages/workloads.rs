//! Helpers that the pages of services, jobs and other workloads share.

use super::{PageResult, View, missing};
use crate::components::{Body, Cell, Filter, Heading, Link, Section, Table};
use crate::links;
use crate::model::{Figure, FrameworkState, JOB, Workload};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::state_labels::{self, Shape};
use crate::text::{bytes, clock, count, name, plain, span, things};

pub(super) type Of<'a> = Column<'a, &'a Workload>;

/// Returns the leading columns of a workload table.
pub(super) fn first_columns<'a>(title: &'static str) -> Vec<Of<'a>> {
    vec![
        // Worst first.
        Of::text(
            "state",
            "State",
            |subject| Key::Number(state_labels::condition(subject.condition) as i64),
            |subject| Cell::State(state_labels::condition(subject.condition), name(&subject.state)),
        ),
        Of::text(
            "name",
            title,
            |subject| Key::Text(&subject.name),
            |subject| Cell::named(&subject.name, links::subject(subject)),
        ),
    ]
}

/// Returns the trailing columns of a workload table.
pub(super) fn last_columns<'a>(view: &View<'a>) -> Vec<Of<'a>> {
    let now = view.now;
    vec![
        Of::text(
            "role",
            "Role",
            |subject| Key::Text(&subject.role),
            |subject| Cell::named(&subject.role, links::role(&subject.role)),
        ),
        Of::number(
            "since",
            "Since",
            |subject| Key::Number(subject.since.unwrap_or_default()),
            move |subject| Cell::time(subject.since, now),
        ),
    ]
}

/// Returns a column for a metric.
pub(super) fn figure<'a>(key: &'static str, title: &'static str) -> Of<'a> {
    Of::number(
        key,
        title,
        move |subject| subject.number(key).into(),
        move |subject| {
            let figure = subject.figures.iter().find(|figure| figure.name == key);
            figure.map_or_else(Cell::none, |figure| Cell::Text(shown(figure)))
        },
    )
}

/// Formats a metric with its unit.
pub(super) fn shown(figure: &Figure) -> String {
    let whole = figure.value.max(0.0) as u64;
    match figure.unit.as_str() {
        "" if figure.value.fract() == 0.0 => count(whole),
        "" => format!("{:.1}", figure.value),
        "s" => span(i64::try_from(whole).unwrap_or(i64::MAX).saturating_mul(1000)),
        "ms" => span(i64::try_from(whole).unwrap_or(i64::MAX)),
        "bytes" => bytes(whole),
        unit => format!("{} {}", count(whole), name(unit)),
    }
}

/// Builds a workload table with a name filter.
pub(super) fn table<'a>(columns: Vec<Of<'a>>, rows: Vec<&'a Workload>, query: &Query) -> Table {
    let wanted = query.get("q").unwrap_or_default().to_lowercase();
    let is_wanted = |subject: &&Workload| subject.name.to_lowercase().contains(&wanted);
    let list = List {
        columns,
        id: |subject| (&subject.name, &subject.framework_id),
        order: "state",
    };
    Table {
        filter: Some(Filter {
            action: query.path().to_owned(),
            hint: "Name",
            text: query.get("q").unwrap_or_default().to_owned(),
            kept: query.kept_beside("q"),
        }),
        ..list.table(rows.into_iter().filter(is_wanted).collect(), query)
    }
}

/// Returns the heading of a workload list.
pub(super) fn headline(all: &[&Workload], one: &str) -> Heading {
    let troubled = all
        .iter()
        .filter(|subject| state_labels::condition(subject.condition) <= Shape::Warn);
    let title = match (all.len() as u64, troubled.count()) {
        (0, _) => format!("No {one}s"),
        (1, 0) => format!("1 {one}"),
        (all, 0) => things(all, one),
        (all, 1) => format!("1 of {} needs attention", things(all, one)),
        (all, troubled) => format!("{troubled} of {} need attention", things(all, one)),
    };
    Heading {
        title,
        ..Heading::default()
    }
}

/// Finds a workload by name. Its framework may be given by id, id prefix or name.
pub(super) fn find<'a>(
    view: &View<'a>,
    kind: &'a str,
    framework: &str,
    id: &str,
) -> Result<&'a Workload, Box<PageResult>> {
    let of_framework = |subject: &&Workload| {
        subject.framework_id == framework
            || !framework.is_empty() && subject.framework_id.starts_with(framework)
            || subject.framework == framework
    };
    let mut named = view.model.of_kind(kind).filter(|subject| subject.name == id);
    match named.find(of_framework) {
        Some(subject) if subject.framework_id == framework => Ok(subject),
        Some(subject) => Err(Box::new(PageResult::Redirect(links::subject(subject)))),
        None => {
            let what = if kind == JOB { "job" } else { "service" };
            Err(Box::new(
                missing(format!("There is no {what} {}", name(id)), Vec::new()).into(),
            ))
        }
    }
}

/// Returns the heading of a workload's page.
pub(super) fn answer(view: &View<'_>, subject: &Workload, above: Link, actions: Vec<Link>) -> Heading {
    let framework = view.model.framework(&subject.framework_id);
    let is_away = framework.is_some_and(|framework| framework.state != FrameworkState::Active);
    let line = match is_away {
        true => "Its scheduler is disconnected; this is the last reported state.".to_owned(),
        false => plain(&subject.reason),
    };
    Heading {
        above: vec![above],
        shape: Some(state_labels::condition(subject.condition)),
        title: plain(subject.text.trim_end_matches('.')),
        line,
        actions,
    }
}

/// Builds the details section.
pub(super) fn about(view: &View<'_>, subject: &Workload) -> Section {
    let pairs = vec![
        (
            "Framework".to_owned(),
            Cell::named(&subject.framework, links::framework(&subject.framework_id)),
        ),
        (
            "Role".to_owned(),
            Cell::named(&subject.role, links::role(&subject.role)),
        ),
        (
            "In this state since".to_owned(),
            subject.since.map_or_else(Cell::none, |since| {
                Cell::Time(clock(since, view.now), crate::text::whole_time(since))
            }),
        ),
    ];
    Section::new("about", "Details", Body::Pairs(pairs))
}

/// Builds the table of all workloads of a framework.
pub(super) fn of_framework<'a>(view: &View<'a>, framework_id: &'a str) -> Option<Section> {
    let own = view.model.subjects.iter();
    let own: Vec<&Workload> = own.filter(|subject| subject.framework_id == framework_id).collect();
    if own.is_empty() {
        return None;
    }
    let number = count(own.len() as u64);
    let mut columns = first_columns("Name");
    columns.extend([
        Of::text(
            "kind",
            "Kind",
            |subject| Key::Text(&subject.kind),
            |subject| Cell::Text(name(&subject.kind)),
        ),
        Of::text(
            "text",
            "Summary",
            |subject| Key::Text(&subject.text),
            |subject| Cell::Text(plain(&subject.text)),
        )
        .class("long"),
        Of::text(
            "figures",
            "Metrics",
            |subject| Key::Text(&subject.name),
            |subject| {
                let figures = subject.figures.iter().take(4);
                let figures = figures.map(|figure| format!("{} {}", name(&figure.name), shown(figure)));
                Cell::Quiet(figures.collect::<Vec<_>>().join(", "))
            },
        )
        .class("long"),
    ]);
    columns.extend(last_columns(view));
    let list = List {
        columns,
        id: |subject| (&subject.name, &subject.kind),
        order: "state",
    };
    let table = list.table(own, view.query);
    Some(Section::new("runs", "Workloads", Body::Table(table)).note(number))
}
