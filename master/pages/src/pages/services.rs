//! The service list, and the page of one service: instances, rollout and versions.

use std::collections::HashMap;

use serde_json::Value;

use super::{PageContent, PageResult, View, with_empty_text, workloads};
use crate::actions::{Action, WorkloadAction};
use crate::components::{Bar, Body, Cell, Fact, Head, Link, Row, Section, Table, TableCell};
use crate::links;
use crate::model::{Part, SERVICE, Task, Workload};
use crate::pagination::Key;
use crate::state_labels;
use crate::text::{count, name, plain};

pub(super) fn list(view: &View<'_>) -> PageContent {
    let all: Vec<&Workload> = view.model.of_kind(SERVICE).collect();
    let mut columns = workloads::first_columns("Service");
    columns.extend([
        workloads::Of::text(
            "part",
            "Ready",
            |service| Key::Number(service.number("ready") as i64),
            |service| Cell::Bar(Bar::filled(service.number("ready"), service.number("wanted"), "ready")),
        )
        .class("bars"),
        workloads::Of::number(
            "ready",
            "of",
            |service| service.number("ready").into(),
            |service| {
                let (ready, wanted) = (service.number("ready"), service.number("wanted"));
                Cell::Text(format!("{}/{}", count(ready), count(wanted)))
            },
        ),
        workloads::figure("version", "Version"),
        workloads::figure("restarts", "Restarts"),
    ]);
    columns.extend(workloads::last_columns(view));
    let answer = workloads::headline(&all, "service");
    let number = all.len() as u64;
    let table = workloads::table(columns, all, view.query);
    let nothing = "No services. `proffer services --service web.yaml` starts the scheduler with one.";
    let table = with_empty_text(table, number, "services", nothing, view.query);
    PageContent {
        answer,
        sections: vec![Section::new("list", "", Body::Table(table))],
        ..PageContent::default()
    }
}

pub(super) fn one(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let service = match workloads::find(view, SERVICE, framework, id) {
        Ok(service) => service,
        Err(found) => return *found,
    };
    let (ready, wanted) = (service.number("ready"), service.number("wanted"));
    let outdated = service.number("outdated");
    let rolls = service.details["rolls"].as_bool().unwrap_or_default();
    let version = match rolls {
        true => format!("rolling out, {} to go", count(outdated)),
        false => String::new(),
    };
    let facts = vec![
        Fact::new("Ready", count(ready), format!("of {}", count(wanted))),
        Fact::new("Version", count(service.number("version")), version),
        Fact::new("Replaced", count(service.number("restarts")), "instances so far"),
    ];
    let mut sections = vec![Section::new("figures", "", Body::Facts(facts))];
    let shown = service.parts.len() as u64;
    let note = match shown < wanted {
        true => format!("{} of them, the worst first", count(shown)),
        false => count(shown),
    };
    sections.push(Section::new("instances", "Instances", Body::Table(instances(view, service))).note(note));
    sections.extend(versions(view));
    sections.push(workloads::about(view, service));
    let act = |text: &str, act| Link::new(text, Action::act(act, service).page());
    let actions = match view.may(&Action::act(WorkloadAction::Scale, service)) && !service.path.is_empty() {
        true => vec![
            act("Scale…", WorkloadAction::Scale),
            act("Restart…", WorkloadAction::Restart),
            act("Roll back…", WorkloadAction::RollBack),
            act("Stop…", WorkloadAction::Remove),
        ],
        false => Vec::new(),
    };
    PageContent {
        answer: workloads::answer(view, service, Link::new("Services", "/ui/services"), actions),
        sections,
        ..PageContent::default()
    }
    .into()
}

fn instances(view: &View<'_>, service: &Workload) -> Table {
    let tasks = tasks_of(view, service);
    let rows = service.parts.iter().map(|part| {
        let task = tasks.get(part.task.as_str()).copied();
        let ports = task.map(|task| endpoints(view, task)).unwrap_or_default();
        Row {
            key: part.name.clone(),
            cells: [
                first_cells(view, service, part, task),
                vec![
                    place("", Cell::Text(ports)),
                    place("num", Cell::time(task.and_then(|task| task.changed()), view.now)),
                    place("long", Cell::Text(plain(&part.text))),
                ],
            ]
            .concat(),
        }
    });
    Table {
        heads: vec![
            head("Instance", "num"),
            head("State", ""),
            head("Task", ""),
            head("Agent", ""),
            head("Endpoints", ""),
            head("Since", "num"),
            head("Message", ""),
        ],
        rows: rows.collect(),
        empty: vec![Cell::Quiet("It has no instances.".to_owned())],
        ..Table::default()
    }
}

/// Returns the tasks of a workload's instances, by id.
pub(super) fn tasks_of<'a>(view: &View<'a>, subject: &'a Workload) -> HashMap<&'a str, &'a Task> {
    let mut tasks: HashMap<&str, Option<&Task>> = subject.parts.iter().map(|part| (part.task.as_str(), None)).collect();
    for task in view
        .model
        .tasks
        .iter()
        .filter(|task| task.framework_id == subject.framework_id)
    {
        if let Some(known) = tasks.get_mut(task.id.as_str()) {
            *known = Some(task);
        }
    }
    tasks.into_iter().filter_map(|(id, task)| Some((id, task?))).collect()
}

/// Returns the cells with an instance's name, state, task and agent.
pub(super) fn first_cells(view: &View<'_>, subject: &Workload, part: &Part, task: Option<&Task>) -> Vec<TableCell> {
    let agent = task.and_then(|task| task.agent).map(|at| &view.model.agents[at]);
    vec![
        place("num", Cell::Text(name(&part.name))),
        place(
            "",
            Cell::State(state_labels::condition(part.condition), name(&part.state)),
        ),
        place(
            "",
            match part.task.as_str() {
                "" => Cell::none(),
                id => Cell::named(id, links::task(&subject.framework_id, id)),
            },
        ),
        place(
            "",
            agent.map_or_else(Cell::none, |agent| Cell::named(&agent.host, links::agent(&agent.id))),
        ),
    ]
}

pub(super) fn place(class: &'static str, cell: Cell) -> TableCell {
    TableCell { class, cell }
}

pub(super) fn head(text: &'static str, class: &'static str) -> Head {
    Head {
        text,
        class,
        href: String::new(),
        sorted: "",
    }
}

/// Formats a task's first ports as `host:port`.
fn endpoints(view: &View<'_>, task: &Task) -> String {
    let host = task.agent.map_or("", |at| view.model.agents[at].host.as_str());
    let ports = task.ports.iter().take(3).map(|port| format!("{host}:{port}"));
    name(&ports.collect::<Vec<_>>().join(", "))
}

/// Builds the table of the service's version history.
fn versions(view: &View<'_>) -> Option<Section> {
    let known = match view.extras.versions.as_ref()? {
        Ok(known) => known,
        Err(why) => {
            let words = Body::Words(vec![Cell::Quiet(plain(why))]);
            return Some(Section::new("versions", "Versions", words));
        }
    };
    let text = |value: &Value| value.as_str().map(plain).unwrap_or_default();
    let row = |version: &Value, is_present: bool| {
        let number = version["version"].as_u64().unwrap_or_default();
        let at = version["at_ms"].as_i64().filter(|at| *at > 0);
        let is_stable = known["stable"].as_u64() == Some(number);
        let stands = match (is_present, is_stable) {
            (true, _) => "current",
            (false, true) => "last stable",
            _ => "",
        };
        let why = match text(&version["reverts"]) {
            why if why.is_empty() => format!("{} instances", version["spec"]["instances"]),
            why => format!("automatic rollback: {why}"),
        };
        Row {
            key: number.to_string(),
            cells: vec![
                place("num", Cell::Text(count(number))),
                place("", Cell::Text(stands.to_owned())),
                place("num", Cell::time(at, view.now)),
                place("", Cell::Text(text(&version["by"]))),
                place("long", Cell::Text(why)),
            ],
        }
    };
    let history = known["history"].as_array().map_or(&[][..], Vec::as_slice);
    let earlier = history.iter().rev().map(|version| row(version, false));
    let table = Table {
        heads: vec![
            head("Version", "num"),
            head("", ""),
            head("Created", "num"),
            head("By", ""),
            head("Description", ""),
        ],
        rows: std::iter::once(row(known, true)).chain(earlier).collect(),
        ..Table::default()
    };
    Some(Section::new("versions", "Versions", Body::Table(table)))
}
