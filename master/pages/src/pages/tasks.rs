//! The task list and the page of one task.

use std::collections::HashMap;
use std::rc::Rc;

use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::v1::TaskState;

use super::task_groups::{self, EarlierByTask, EarlierTasks};
use super::{
    PageContent, PageResult, View, contains_ignoring_case, filter_chips, find, finished, frameworks, not_found_among,
    removable_filter, with_empty_text, workloads,
};
use crate::actions::Action;
use crate::components::{self, Body, Cell, FeedEntry, Filter, Heading, Link, Section, Stat, Table};
use crate::model::{BATCH_JOB, Millis, SERVICE, STREAMING_JOB, Status, StoredTask, Task, is_failed};
use crate::output::Span;
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::state_labels::{self, Icon};
use crate::text::{self, clock, count, duration, name, plain, pluralize, quoted, short_clock, timestamp};
use crate::usage::{self, Usage, UsageSample};
use crate::{history, links};

/// A state filter: URL value, label and predicate.
type StateFilter = (&'static str, &'static str, fn(TaskState) -> bool);

const STATES: [StateFilter; 5] = [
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
        .and_then(|requested| STATES.iter().find(|(key, ..)| *key == requested));
    let [framework, agent, role, instance, search_text] =
        ["framework", "agent", "role", "instance", "q"].map(|parameter| query.get(parameter));
    let matches_filter = |task: &Task| {
        let passes = |expected: Option<&str>, value: &String| expected.is_none_or(|expected| expected == value);
        state.is_none_or(|(.., predicate)| predicate(task.state))
            && passes(framework, &task.framework_id)
            && passes(agent, &task.agent_id)
            && passes(role, &task.role)
            && (instance.is_none() || task.instance() == instance)
            && search_text.is_none_or(|expected| contains_ignoring_case(&[&task.id, &task.name], expected))
    };
    let rows = model.tasks.iter().filter(|task| matches_filter(task)).collect();
    let statistics = model.tasks.statistics();
    let failed = statistics.failures.iter().filter(|at| view.now - **at < HOUR).count() as u64;
    let number = |predicate: fn(TaskState) -> bool| {
        let states = statistics.states.iter().filter(|(state, _)| predicate(**state));
        states.map(|(_, number)| number).sum()
    };
    let kinds = STATES.map(|(key, text, predicate)| (key, text, number(predicate)));
    let total = model.tasks.len() as u64;
    let mut chips = filter_chips(query, "state", total, &kinds);
    chips.extend(removable_filter(query, "framework", "Framework"));
    chips.extend(removable_filter(query, "agent", "Agent"));
    chips.extend(removable_filter(query, "role", "Role"));
    chips.extend(removable_filter(query, "instance", "Instance"));
    let table = Table {
        filter: Some(Filter::new(query, "Name or id")),
        choices: chips,
        ..table(view, rows, query, OmittedColumn::Nothing)
    };
    let empty_text = "No task has run since the last election. Run one with `proffer run -- echo hello`.";
    let table = with_empty_text(table, total, "tasks", empty_text, query);
    let title = match (model.running(), failed) {
        (0, 0) => "No tasks are running".to_owned(),
        (1, 0) => "1 task is running".to_owned(),
        (running, 0) => format!("{} tasks are running", count(running)),
        (running, failed) => format!(
            "{} failed in the last hour, {} running",
            pluralize(failed, "task"),
            count(running)
        ),
    };
    let prefix = instance.map(|instance| format!("{instance}."));
    let filters = [
        ("framework", framework),
        ("agent", agent),
        ("role", role),
        ("q", prefix.as_deref().or(search_text)),
        ("state", state.map(|(key, ..)| *key).filter(|key| *key == "failed")),
    ];
    let filters = filters.map(|(parameter, value)| (parameter, value.unwrap_or_default()));
    let heading = Heading {
        actions: vec![Link::new("All finished tasks", links::history(&filters))],
        ..Heading::new(title, "")
    };
    PageContent::table(heading, table)
}

/// The column that a task table omits, because its page is about that one agent or framework.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OmittedColumn {
    Nothing,
    Agent,
    Framework,
}

type Col<'a> = Column<'a, &'a Task>;
/// Current usage, by framework id and task id.
type UsageByTask<'a> = HashMap<(&'a str, &'a str), UsageSample>;

fn task_usage(usages: &UsageByTask<'_>, task: &Task) -> Option<UsageSample> {
    usages.get(&(task.framework_id.as_str(), task.id.as_str())).copied()
}

/// Builds a table of tasks, grouped by instance unless the query selects one.
pub(super) fn table<'a>(view: &View<'a>, mut rows: Vec<&'a Task>, query: &Query, omitted: OmittedColumn) -> Table {
    let (model, now) = (view.model, view.now);
    let framework = move |task: &Task| task.framework.map_or("", |at| model.frameworks[at].name.as_str());
    let agent = move |task: &Task| task.agent.map_or("", |at| model.agents[at].host.as_str());
    let mut columns = vec![
        // Worst first, then most recent.
        Col::state(|task| rank(task), |task| state_labels::task(task.state)),
        Col::link(
            "task",
            "Task",
            |task| &task.id,
            |task| links::task(&task.framework_id, &task.id),
        ),
    ];
    if query.get("instance").is_none() {
        columns.extend(earlier_column(task_groups::group(&mut rows)));
    }
    if omitted != OmittedColumn::Framework {
        let url = |task: &&Task| links::framework(&task.framework_id);
        columns.push(Col::link("framework", "Framework", move |task| framework(task), url));
    }
    if omitted != OmittedColumn::Agent {
        columns.push(Col::text(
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
    let mut usages = usage.map(Usage::by_task).unwrap_or_default();
    if !usages.is_empty() && !rows.iter().any(|task| task_usage(&usages, task).is_some()) {
        usages.clear();
    }
    let (is_measured, usages) = (!usages.is_empty(), Rc::new(usages));
    let in_use = |key, measure: fn(&UsageSample) -> u64, shown: fn(u64) -> String| {
        let (usages, cell_usages) = (Rc::clone(&usages), Rc::clone(&usages));
        let measured = move |usages: &UsageByTask<'_>, task: &Task| task_usage(usages, task).as_ref().map(measure);
        Col::number(
            key,
            "in use",
            move |task| measured(&usages, task).unwrap_or_default().into(),
            move |task| measured(&cell_usages, task).map_or_else(Cell::none, |amount| Cell::Text(shown(amount))),
        )
    };
    columns.push(Col::amount("cpus", "cpus", text::amount, |task| task.resources.cpus));
    if is_measured {
        columns.push(in_use("cpus-in-use", UsageSample::cpus, text::amount));
    }
    columns.push(Col::amount("memory", "memory", text::mebibytes, |task| {
        task.resources.mem
    }));
    if is_measured {
        columns.push(in_use("memory-in-use", UsageSample::mem, text::mebibytes));
    }
    columns.extend([
        Col::time("changed", "Since", now, |task| task.update_time()),
        Col::text(
            "reason",
            "Reason",
            |task| Key::Text(task.statuses.last().map_or("", |status| status.reason)),
            |task| match task.state {
                TaskState::TaskRunning | TaskState::TaskFinished => {
                    Cell::Text(name(task.refused_binds.as_deref().unwrap_or_default()))
                }
                _ => Cell::Text(name(&state_labels::reason(task))),
            },
        )
        .class("message"),
    ]);
    let list = List {
        columns,
        id: |task| (&task.id, &task.framework_id),
        // If usage is known, sort by it.
        order: if is_measured { "-cpus-in-use" } else { "state" },
    };
    list.table(rows, query)
}

/// Builds the column with the earlier tasks of each instance, if there are any.
fn earlier_column<'a>(earlier: EarlierByTask<'a>) -> Option<Col<'a>> {
    if earlier.is_empty() {
        return None;
    }
    let earlier = Rc::new(earlier);
    let of = move |task: &'a Task| earlier.get(&(task.framework_id.as_str(), task.id.as_str())).copied();
    let order = of.clone();
    let cell = move |task: &&'a Task| {
        let Some((EarlierTasks { tasks, failed }, instance)) = of(task).zip(task.instance()) else {
            return Cell::Text(String::new());
        };
        let text = match failed {
            0 => pluralize(tasks, "task"),
            _ if failed == tasks => format!("{} failed", count(failed)),
            _ => format!("{} of {} failed", count(failed), count(tasks)),
        };
        Cell::Link(Link::new(text, links::instance_tasks(&task.framework_id, instance)))
    };
    let order = move |task: &&'a Task| Key::from(order(task).unwrap_or_default().tasks);
    Some(Col::number("earlier", "Earlier", order, cell))
}

fn rank(task: &Task) -> i64 {
    ((state_labels::task(task.state).0 as i64) << 42) - task.update_time().unwrap_or_default()
}

/// Finds a task by its id or a prefix. Its framework may be given by id, id prefix or name.
pub(super) fn find_task<'a>(view: &View<'a>, framework: &str, id: &str) -> Result<&'a Task, Vec<&'a Task>> {
    let model = view.model;
    if let Some(exact) = view.extras.task(model, framework, id) {
        return Ok(exact);
    }
    let stored = view.extras.finished_tasks().iter();
    let stored = stored.filter(|task| model.task(&task.framework_id, &task.id).is_none());
    let candidates = model.tasks.iter().chain(stored);
    let is_of_framework =
        |task: &&Task| task.framework_id.starts_with(framework) || history::framework_name(model, task) == framework;
    find(candidates.filter(is_of_framework), id, |task| &task.id)
}

pub(super) fn detail(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let model = view.model;
    let task = match find_task(view, framework, id) {
        Ok(task) if task.id == id && task.framework_id == framework => task,
        Ok(task) => return PageResult::Redirect(links::task(&task.framework_id, &task.id)),
        Err(similar) => {
            let table = |rows| table(view, rows, view.query, OmittedColumn::Nothing);
            let mut content = not_found_among(format!("There is no task {}", name(id)), "Tasks", similar, table);
            if let Some(owner_info) = model.framework(framework) {
                let owner = name(&owner_info.name);
                content.heading.line = format!("Its record has expired, or {owner} has not launched it yet.");
                content.heading.breadcrumbs = vec![
                    Link::new("Tasks", "/ui/tasks"),
                    Link::new(owner, links::framework(framework)),
                ];
                // The task may be waiting for an offer to its framework.
                content.sections.extend(frameworks::explanation(view));
            }
            if let Some(gaps) = finished::gaps(view) {
                content.heading.line = format!("{gaps} {}", content.heading.line);
            }
            return content.into();
        }
    };
    let mut sections = vec![Section::new("figures", "", Body::Stats(stats(view, task)))];
    if let Some(command) = &view.extras.command {
        let command = Body::Code(vec![Span::new("", command)]);
        sections.push(Section::new("command", "Command", command));
    }
    sections.extend(history_charts(view, task));
    match &view.extras.log {
        Some(Ok(log)) if !log.spans.is_empty() => {
            let output = links::file(&task.framework_id, &task.id, &log.name);
            let note = format!("the last lines of {}", log.name);
            let content = Section::new("output", "Output", Body::Log(log.clone())).note(note);
            sections.push(content.more("All output", output));
        }
        Some(Ok(_)) if task.has_finished() => {
            sections.push(Section::new("output", "Output", Body::note("It wrote no output.")));
        }
        Some(Ok(_)) => sections.push(Section::new("output", "Output", Body::note("It has no output yet."))),
        Some(Err(error)) => sections.push(Section::new("output", "Output", Body::note(error))),
        None => {}
    }
    // An agent's record has only the last status.
    let statuses = model.task(framework, id).unwrap_or(task).statuses.iter();
    let statuses = statuses.map(|status| status_line(view, status)).collect();
    sections.push(Section::new("life", "Status history", Body::Feed(statuses)).width("c5"));
    sections.push(Section::new("about", "Details", Body::Pairs(details(view, task))).width("c7"));
    PageContent::new(heading(view, task), sections).into()
}

/// Builds the usage charts of a task that runs or has just finished.
fn history_charts(view: &View<'_>, task: &Task) -> Vec<Section> {
    let Some(Ok(usage)) = &view.extras.usage else {
        return Vec::new();
    };
    let charts = usage::charts(usage.of(task), (task.resources.cpus, task.resources.mem), view.now);
    let titles = [("lately-cpus", "cpus in use"), ("lately-memory", "Memory in use")];
    let sections = titles.into_iter().zip(charts);
    let sections =
        sections.filter_map(|((id, title), chart)| Some(Section::new(id, title, Body::Chart(chart?)).width("c6")));
    sections.collect()
}

fn heading(view: &View<'_>, task: &Task) -> Heading {
    let (icon, label) = state_labels::task(task.state);
    let (display_name, reason) = (name(&task.id), state_labels::reason(task));
    let (at, elapsed) = task.update_time().map_or_else(Default::default, |at| {
        let (time, elapsed) = (short_clock(at, view.now), duration(view.now - at));
        (format!(" at {time}"), format!(" for {elapsed}"))
    });
    let title = match task.state {
        TaskState::TaskRunning => format!("{display_name} has been running{elapsed}"),
        TaskState::TaskStaging | TaskState::TaskStarting => format!("{display_name} is starting"),
        TaskState::TaskKilling => format!("{display_name} is stopping"),
        TaskState::TaskUnreachable => format!("{display_name} is unreachable{elapsed}"),
        state if state.is_terminal() && !reason.is_empty() && is_failed(state) => {
            format!("{display_name} {label}{at}: {reason}")
        }
        TaskState::TaskUnknown if task.has_finished() => format!("{display_name} ended{at}; its outcome is unknown"),
        _ => format!("{display_name} {label}{at}"),
    };
    let file = |path: &str| links::file(&task.framework_id, &task.id, path);
    let mut actions = Vec::new();
    if view.viewer.may_read(view.model, task).is_ok() {
        actions.extend([Link::new("Output", file("stdout")), Link::new("Files", file(""))]);
    }
    if !task.has_finished() {
        let action = Action::Kill {
            framework: task.framework_id.clone(),
            task: task.id.clone(),
        };
        actions.extend(view.button("Kill…", &action));
    }
    let owner = match workloads::of_task(view, task) {
        Some(workload) => Link::new(name(&workload.name), links::workload(workload)),
        None => framework_link(view, task),
    };
    Heading {
        breadcrumbs: vec![Link::new("Tasks", "/ui/tasks"), owner],
        icon: Some(icon),
        title,
        line: (task.refused_binds.as_ref()).map_or_else(String::new, |binds| format!("It {}.", plain(binds))),
        actions,
    }
}

/// Links to a task's framework, or to its finished tasks once it is gone.
fn framework_link(view: &View<'_>, task: &Task) -> Link {
    let href = match task.framework {
        Some(_) => links::framework(&task.framework_id),
        None => links::history(&[("framework", &task.framework_id)]),
    };
    Link::new(name(history::framework_name(view.model, task)), href)
}

fn stats(view: &View<'_>, task: &Task) -> Vec<Stat> {
    let usage = view.extras.usage.as_ref().and_then(|usage| usage.as_ref().ok());
    let latest = usage.and_then(|usage| usage.of(task).last().filter(|_| !task.has_finished()));
    let in_use = |amount: Option<String>| amount.map_or_else(String::new, |amount| format!("{amount} in use"));
    let mut stats = vec![
        Stat::new(
            "CPUs",
            text::amount(task.resources.cpus),
            in_use(latest.map(|latest| text::amount(latest.cpus()))),
        ),
        Stat::new(
            "Memory",
            text::mebibytes(task.resources.mem),
            in_use(latest.map(|latest| text::mebibytes(latest.mem()))),
        ),
    ];
    if task.resources.disk > 0 {
        stats.push(Stat::new("Disk", text::mebibytes(task.resources.disk), ""));
    }
    if task.resources.gpus > 0 {
        stats.push(Stat::new("GPUs", text::amount(task.resources.gpus), ""));
    }
    if let [port, extra @ ..] = &task.ports[..] {
        let extra = if extra.is_empty() {
            String::new()
        } else {
            format!("and {} more", extra.len())
        };
        stats.push(Stat::new("Port", port.to_string(), extra));
    }
    let running_since = task
        .statuses
        .iter()
        .find(|status| status.state == TaskState::TaskRunning)
        .and_then(|status| status.at);
    let has_run = |stored: &&StoredTask| stored.sandbox != Sandbox::NeverCreated;
    let stored_start = task.stored.as_deref().filter(has_run).and_then(|stored| stored.started);
    if let Some(started) = running_since.or(stored_start) {
        let (label, end) = match task.has_finished() {
            true => ("Ran for", task.update_time().unwrap_or(view.now)),
            false => ("Running for", view.now),
        };
        stats.push(Stat::new(label, duration(end - started), ""));
    }
    if let Some(last) = task.statuses.last() {
        stats.extend(last.cpu_time.map(|time| Stat::new("CPU time", duration(time), "")));
        stats.extend(
            last.memory_peak
                .map(|peak| Stat::new("Peak memory", text::bytes(peak), "")),
        );
    }
    if let Some(healthy) = task.statuses.iter().rev().find_map(|status| status.healthy) {
        let result = if healthy { "succeeds" } else { "fails" };
        stats.push(Stat::new("Health check", result, ""));
    }
    stats
}

fn status_line(view: &View<'_>, status: &Status) -> FeedEntry {
    let (icon, label) = state_labels::task(status.state);
    let mut text = label.to_owned();
    let details = [
        state_labels::exit(status),
        Some(plain(&status.message)).filter(|message| !message.is_empty()),
    ];
    let details: Vec<String> = details.into_iter().flatten().collect();
    if !details.is_empty() {
        text += &format!(": {}", details.join("; "));
    }
    if !status.source.is_empty() {
        text += &format!(" ({})", status.source);
    }
    let at = status
        .at
        .map_or_else(Default::default, |at| (clock(at, view.now), timestamp(at)));
    FeedEntry {
        at,
        icon: Some(icon).filter(|icon| *icon != Icon::Good),
        subject: None,
        text,
    }
}

fn details(view: &View<'_>, task: &Task) -> Vec<(String, Cell)> {
    let mut pairs = vec![("Id".to_owned(), Cell::Mono(plain(&task.id)))];
    let mut pair = |title: &str, cell: Cell| pairs.push((title.to_owned(), cell));
    if let Some(workload) = workloads::of_task(view, task) {
        let title = match workload.kind.as_str() {
            SERVICE => "Service",
            STREAMING_JOB | BATCH_JOB => "Job",
            _ => "Workload",
        };
        pair(title, Cell::named(&workload.name, links::workload(workload)));
    }
    if let Some(instance) = task.instance() {
        let href = match view.model.task(&task.framework_id, &task.id) {
            Some(_) => links::instance_tasks(&task.framework_id, instance),
            None => links::history(&[("framework", &task.framework_id), ("q", &format!("{instance}."))]),
        };
        pair("Instance", Cell::named(&format!("all tasks of {instance}"), href));
    }
    if task.state == TaskState::TaskRunning && view.viewer.may_exec(view.model, task) {
        let command = format!("proffer exec -it {} -- sh", quoted(&task.id));
        pair("Shell", Cell::Mono(command));
    }
    pair("Framework", Cell::Link(framework_link(view, task)));
    pair("Agent", finished::host(view, task));
    if view.model.roles.contains_key(&task.role) {
        pair("Role", Cell::named(&task.role, links::role(&task.role)));
    } else if !task.role.is_empty() {
        pair("Role", Cell::Text(name(&task.role)));
    }
    pair("Started", Cell::time(task.start_time(), view.now));
    if task.has_finished() {
        pair("Ended", Cell::time(task.update_time(), view.now));
        if let Err(problem) = history::sandbox_address(view.model, task) {
            pair("Files", Cell::Text(problem));
        }
    }
    pair("Resources", Cell::Text(components::format_amounts(&task.resources)));
    if !task.ports.is_empty() {
        let ports: Vec<String> = task.ports.iter().map(u64::to_string).collect();
        pair("Ports", Cell::Text(ports.join(", ")));
    }
    if !task.labels.is_empty() {
        let labels = task
            .labels
            .iter()
            .map(|(key, value)| format!("{}={}", name(key), name(value)));
        pair("Labels", Cell::Text(labels.collect::<Vec<_>>().join(", ")));
    }
    pairs
}
