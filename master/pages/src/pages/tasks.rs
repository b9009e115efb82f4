//! The task list and the page of one task.

use std::collections::HashMap;
use std::rc::Rc;

use proffer_proto::v1::TaskState;

use super::{
    PageContent, PageResult, View, choices, find, frameworks, has, missing, removable_filter, with_empty_text,
};
use crate::actions::Action;
use crate::components::{self, Body, Cell, Fact, Filter, Heading, Line, Link, Section, Table};
use crate::links;
use crate::model::{Millis, Status, Task, is_failed};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::state_labels::{self, Shape};
use crate::text::{self, clock, count, name, plain, short_clock, span, things, whole_time};
use crate::usage::{self, Usage, UsageSample};

/// A state filter: URL value, label and predicate.
type Filtered = (&'static str, &'static str, fn(TaskState) -> bool);

const STATES: [Filtered; 5] = [
    ("running", "Running", |state| state == TaskState::TaskRunning),
    ("starting", "Starting or stopping", |state| {
        matches!(
            state,
            TaskState::TaskStaging | TaskState::TaskStarting | TaskState::TaskKilling
        )
    }),
    ("unreachable", "Unreachable", |state| {
        state == TaskState::TaskUnreachable
    }),
    ("failed", "Failed", is_failed),
    ("ended", "Completed", |state| state.is_terminal() && !is_failed(state)),
];

const HOUR: Millis = 3_600_000;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let (model, query) = (view.model, view.query);
    let state = query
        .get("state")
        .and_then(|asked| STATES.iter().find(|(key, ..)| *key == asked));
    let [framework, agent, role, sought] = ["framework", "agent", "role", "q"].map(|parameter| query.get(parameter));
    let is_wanted = |task: &Task| {
        let is = |wanted: Option<&str>, own: &String| wanted.is_none_or(|wanted| wanted == own);
        state.is_none_or(|(.., is_in)| is_in(task.state))
            && is(framework, &task.framework_id)
            && is(agent, &task.agent_id)
            && is(role, &task.role)
            && sought.is_none_or(|wanted| has(&[&task.id, &task.name], wanted))
    };
    let rows = model.tasks.iter().filter(|task| is_wanted(task)).collect();
    let statistics = model.tasks.statistics();
    let failed = statistics.failures.iter().filter(|at| view.now - **at < HOUR).count() as u64;
    let number = |is_in: fn(TaskState) -> bool| {
        let states = statistics.states.iter().filter(|(state, _)| is_in(**state));
        states.map(|(_, number)| number).sum()
    };
    let kinds = STATES.map(|(key, text, is_in)| (key, text, number(is_in)));
    let all = model.tasks.len() as u64;
    let mut shown = choices(query, "state", all, &kinds);
    shown.extend(removable_filter(query, "framework", "Framework"));
    shown.extend(removable_filter(query, "agent", "Agent"));
    shown.extend(removable_filter(query, "role", "Role"));
    let table = Table {
        filter: Some(Filter {
            action: query.path().to_owned(),
            hint: "Name or id",
            text: query.get("q").unwrap_or_default().to_owned(),
            kept: query.kept_beside("q"),
        }),
        choices: shown,
        ..table(view, rows, query, Without::Nothing)
    };
    let table = with_empty_text(
        table,
        all,
        "tasks",
        "No task has run yet. Run one with `proffer run -- echo hello`.",
        query,
    );
    let title = match (model.running(), failed) {
        (0, 0) => "No tasks are running".to_owned(),
        (1, 0) => "1 task is running".to_owned(),
        (running, 0) => format!("{} tasks are running", count(running)),
        (running, failed) => format!(
            "{} failed in the last hour, {} running",
            things(failed, "task"),
            count(running)
        ),
    };
    let sections = vec![Section::new("list", "", Body::Table(table))];
    PageContent {
        answer: Heading {
            title,
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
}

/// The column to omit, because the page already shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Without {
    Nothing,
    Agent,
    Framework,
}

type Of<'a> = Column<'a, &'a Task>;
/// Current usage, by framework id and task id.
type Uses<'a> = HashMap<(&'a str, &'a str), UsageSample>;

fn use_of(uses: &Uses<'_>, task: &Task) -> Option<UsageSample> {
    uses.get(&(task.framework_id.as_str(), task.id.as_str())).copied()
}

/// Builds a table of tasks.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Task>, query: &Query, without: Without) -> Table {
    let (model, now) = (view.model, view.now);
    let framework = move |task: &Task| task.framework.map_or("", |at| model.frameworks[at].name.as_str());
    let agent = move |task: &Task| task.agent.map_or("", |at| model.agents[at].host.as_str());
    let mut columns = vec![
        // Worst first, then most recent.
        Of::text(
            "state",
            "State",
            |task| Key::Number(rank(task)),
            |task| {
                let (shape, word) = state_labels::task(task.state);
                Cell::State(shape, word.to_owned())
            },
        ),
        Of::text(
            "task",
            "Task",
            |task| Key::Text(&task.id),
            |task| Cell::named(&task.id, links::task(&task.framework_id, &task.id)),
        ),
    ];
    if without != Without::Framework {
        columns.push(Of::text(
            "framework",
            "Framework",
            move |task| Key::Text(framework(task)),
            move |task| Cell::named(framework(task), links::framework(&task.framework_id)),
        ));
    }
    if without != Without::Agent {
        columns.push(Of::text(
            "agent",
            "Agent",
            move |task| Key::Text(agent(task)),
            move |task| match agent(task) {
                "" => Cell::none(),
                host => Cell::named(host, links::agent(&task.agent_id)),
            },
        ));
    }
    // Usage is known only on pages that queried the agent.
    let usage = view.extras.usage.as_ref().and_then(|usage| usage.as_ref().ok());
    let mut uses = usage.map(Usage::by_task).unwrap_or_default();
    if !uses.is_empty() && !rows.iter().any(|task| use_of(&uses, task).is_some()) {
        uses.clear();
    }
    let (is_measured, uses) = (!uses.is_empty(), Rc::new(uses));
    let in_use = |key, what: fn(&UsageSample) -> u64, shown: fn(u64) -> String| {
        let (uses, same) = (Rc::clone(&uses), Rc::clone(&uses));
        let of = move |uses: &Uses<'_>, task: &Task| use_of(uses, task).as_ref().map(what);
        Of::number(
            key,
            "in use",
            move |task| of(&uses, task).unwrap_or_default().into(),
            move |task| of(&same, task).map_or_else(Cell::none, |amount| Cell::Text(shown(amount))),
        )
    };
    columns.push(Of::number(
        "cpus",
        "cpus",
        |task| task.resources.cpus.into(),
        |task| Cell::Text(text::amount(task.resources.cpus)),
    ));
    if is_measured {
        columns.push(in_use("cpus-in-use", UsageSample::cpus, text::amount));
    }
    columns.push(Of::number(
        "memory",
        "memory",
        |task| task.resources.mem.into(),
        |task| Cell::Text(text::space(task.resources.mem)),
    ));
    if is_measured {
        columns.push(in_use("memory-in-use", UsageSample::mem, text::space));
    }
    columns.extend([
        Of::number(
            "changed",
            "Since",
            |task| Key::Number(task.changed().unwrap_or_default()),
            move |task| Cell::time(task.changed(), now),
        ),
        Of::text(
            "reason",
            "Reason",
            |task| Key::Text(task.statuses.last().map_or("", |status| status.reason)),
            |task| match task.state {
                TaskState::TaskRunning | TaskState::TaskFinished => Cell::Quiet(String::new()),
                _ => Cell::Text(name(&state_labels::reason(task))),
            },
        )
        .class("long"),
    ]);
    let list = List {
        columns,
        id: |task| (&task.id, &task.framework_id),
        // If usage is known, sort by it.
        order: if is_measured { "-cpus-in-use" } else { "state" },
    };
    list.table(rows, query)
}

fn rank(task: &Task) -> i64 {
    ((state_labels::task(task.state).0 as i64) << 42) - task.changed().unwrap_or_default()
}

pub(super) fn one(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let model = view.model;
    let own = model
        .tasks
        .iter()
        .filter(|task| task.framework_id.starts_with(framework));
    let task = match find(own, id, |task| &task.id) {
        Ok(task) if task.id == id && task.framework_id == framework => task,
        Ok(task) => return PageResult::Redirect(links::task(&task.framework_id, &task.id)),
        Err(alike) => {
            let table = table(view, alike.clone(), view.query, Without::Nothing);
            let alike = (!alike.is_empty()).then(|| Section::new("alike", "Tasks", Body::Table(table)));
            let mut shown = missing(format!("There is no task {}", name(id)), alike.into_iter().collect());
            if let Some(known) = model.framework(framework) {
                let owner = name(&known.name);
                shown.answer.line = format!("It completed long ago, or {owner} has not launched it yet.");
                shown.answer.above = vec![
                    Link::new("Tasks", "/ui/tasks"),
                    Link::new(owner, links::framework(framework)),
                ];
                // The task may be waiting for an offer to its framework.
                shown.sections.extend(frameworks::reasons(view));
            }
            return shown.into();
        }
    };
    let mut sections = vec![Section::new("figures", "", Body::Facts(facts(view, task)))];
    sections.extend(history_charts(view, task));
    match &view.extras.log {
        Some(Ok(log)) if !log.text.is_empty() => {
            let output = links::file(&task.framework_id, &task.id, &log.name);
            let note = format!("the last lines of {}", log.name);
            let shown = Section::new("output", "Output", Body::Log(log.clone())).note(note);
            sections.push(shown.more("All output", output));
        }
        Some(Ok(_)) => sections.push(Section::new("output", "Output", quiet("It has no output yet."))),
        Some(Err(why)) => sections.push(Section::new("output", "Output", quiet(&plain(why)))),
        None => {}
    }
    let life = task.statuses.iter().map(|status| line(view, status)).collect();
    sections.push(Section::new("life", "Status history", Body::Feed(life)).wide("c5"));
    sections.push(Section::new("about", "Details", Body::Pairs(about(view, task))).wide("c7"));
    PageContent {
        answer: answer(view, task),
        sections,
        ..PageContent::default()
    }
    .into()
}

/// Builds the usage charts of a running task.
fn history_charts(view: &View<'_>, task: &Task) -> Vec<Section> {
    let Some(Ok(usage)) = &view.extras.usage else {
        return Vec::new();
    };
    let charts = usage::charts(usage.of(task), (task.resources.cpus, task.resources.mem), view.now);
    let places = [("lately-cpus", "cpus in use"), ("lately-memory", "Memory in use")];
    let shown = places.into_iter().zip(charts);
    let shown = shown.filter_map(|((id, title), chart)| Some(Section::new(id, title, Body::Chart(chart?)).wide("c6")));
    shown.collect()
}

fn quiet(text: &str) -> Body {
    Body::Words(vec![Cell::Quiet(text.to_owned())])
}

fn answer(view: &View<'_>, task: &Task) -> Heading {
    let (shape, word) = state_labels::task(task.state);
    let (shown, reason) = (name(&task.id), state_labels::reason(task));
    let at = task
        .changed()
        .map_or_else(String::new, |at| format!(" at {}", short_clock(at, view.now)));
    let for_long = task
        .changed()
        .map_or_else(String::new, |at| format!(" for {}", span(view.now - at)));
    let title = match task.state {
        TaskState::TaskRunning => format!("{shown} has been running{for_long}"),
        TaskState::TaskStaging | TaskState::TaskStarting => format!("{shown} is starting"),
        TaskState::TaskKilling => format!("{shown} is stopping"),
        TaskState::TaskUnreachable => format!("{shown} is unreachable{for_long}"),
        state if state.is_terminal() && !reason.is_empty() && is_failed(state) => {
            format!("{shown} {word}{at}: {reason}")
        }
        _ => format!("{shown} {word}{at}"),
    };
    let file = |path: &str| links::file(&task.framework_id, &task.id, path);
    let mut actions = Vec::new();
    if view.reader.may_read(view.model, task).is_ok() {
        actions.extend([Link::new("Output", file("stdout")), Link::new("Files", file(""))]);
    }
    if !task.state.is_terminal() {
        let action = Action::Kill {
            framework: task.framework_id.clone(),
            task: task.id.clone(),
        };
        actions.extend(view.button("Kill…", &action));
    }
    let above = match task.framework {
        Some(at) => Link::new(
            name(&view.model.frameworks[at].name),
            links::framework(&task.framework_id),
        ),
        None => Link::new(name(&task.framework_id), links::framework(&task.framework_id)),
    };
    Heading {
        above: vec![Link::new("Tasks", "/ui/tasks"), above],
        shape: Some(shape),
        title,
        line: String::new(),
        actions,
    }
}

fn facts(view: &View<'_>, task: &Task) -> Vec<Fact> {
    let usage = view.extras.usage.as_ref().and_then(|usage| usage.as_ref().ok());
    let now = usage.and_then(|usage| usage.of(task).last());
    let in_use = |amount: Option<String>| amount.map_or_else(String::new, |amount| format!("{amount} in use"));
    let mut facts = vec![
        Fact::new(
            "CPUs",
            text::amount(task.resources.cpus),
            in_use(now.map(|now| text::amount(now.cpus()))),
        ),
        Fact::new(
            "Memory",
            text::space(task.resources.mem),
            in_use(now.map(|now| text::space(now.mem()))),
        ),
    ];
    if task.resources.disk > 0 {
        facts.push(Fact::new("Disk", text::space(task.resources.disk), ""));
    }
    if task.resources.gpus > 0 {
        facts.push(Fact::new("GPUs", text::amount(task.resources.gpus), ""));
    }
    if let [port, more @ ..] = &task.ports[..] {
        let more = if more.is_empty() {
            String::new()
        } else {
            format!("and {} more", more.len())
        };
        facts.push(Fact::new("Port", port.to_string(), more));
    }
    let ran = task
        .statuses
        .iter()
        .find(|status| status.state == TaskState::TaskRunning)
        .and_then(|status| status.at);
    if let Some(began) = ran {
        let end = if task.state.is_terminal() {
            task.changed().unwrap_or(view.now)
        } else {
            view.now
        };
        let word = if task.state.is_terminal() {
            "Ran for"
        } else {
            "Running for"
        };
        facts.push(Fact::new(word, span(end - began), ""));
    }
    if let Some(healthy) = task.statuses.iter().rev().find_map(|status| status.healthy) {
        facts.push(Fact::new(
            "Health check",
            if healthy { "succeeds" } else { "fails" },
            "",
        ));
    }
    facts
}

fn line(view: &View<'_>, status: &Status) -> Line {
    let (shape, word) = state_labels::task(status.state);
    let mut text = word.to_owned();
    let said = [
        state_labels::exit(status),
        Some(plain(&status.message)).filter(|message| !message.is_empty()),
    ];
    let said: Vec<String> = said.into_iter().flatten().collect();
    if !said.is_empty() {
        text += &format!(": {}", said.join("; "));
    }
    if !status.source.is_empty() {
        text += &format!(" ({})", status.source);
    }
    let at = status
        .at
        .map_or_else(Default::default, |at| (clock(at, view.now), whole_time(at)));
    Line {
        at,
        shape: Some(shape).filter(|shape| *shape != Shape::Good),
        subject: None,
        text,
    }
}

fn about(view: &View<'_>, task: &Task) -> Vec<(String, Cell)> {
    let mut pairs = vec![("Id".to_owned(), Cell::Mono(plain(&task.id)))];
    let mut pair = |title: &str, cell: Cell| pairs.push((title.to_owned(), cell));
    if let Some(at) = task.framework {
        pair(
            "Framework",
            Cell::named(&view.model.frameworks[at].name, links::framework(&task.framework_id)),
        );
    }
    match task.agent {
        Some(at) => pair(
            "Agent",
            Cell::named(&view.model.agents[at].host, links::agent(&task.agent_id)),
        ),
        None => pair("Agent", Cell::Mono(plain(&task.agent_id))),
    }
    if !task.role.is_empty() {
        pair("Role", Cell::named(&task.role, links::role(&task.role)));
    }
    pair("Resources", Cell::Text(components::in_words(&task.resources)));
    if !task.ports.is_empty() {
        let ports: Vec<String> = task.ports.iter().map(u64::to_string).collect();
        pair("Ports", Cell::Text(ports.join(", ")));
    }
    for (label, value) in &task.labels {
        pair(&name(label), Cell::Text(name(value)));
    }
    pairs
}
