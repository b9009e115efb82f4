//! The service list, and the page of one service: instances, rollout, versions and specification.
//!
//! A service is a `Workload`: the status that the services scheduler publishes to the master, with named metrics such
//! as `ready` and `wanted`.

use std::collections::{HashMap, HashSet};

use proffer_control_api::services::{Details, InstanceCount, ServiceStatus};
use proffer_proto::internal::address;
use proffer_proto::v1::scheduler::subject::Condition;

use super::{PageContent, PageResult, View, events, finished, service_versions, workloads};
use crate::actions::{Action, WorkloadAction};
use crate::components::{Bar, Body, Cell, Link, Section, Stat, Table};
use crate::links;
use crate::model::{Amounts, Instance, SERVICE, Task, Workload, is_failed};
use crate::pagination::Key;
use crate::state_labels;
use crate::text::{amount, clock, count, mebibytes, name, plain, pluralize};
use crate::usage::{Usage, UsageSample};

pub(super) fn list(view: &View<'_>) -> PageContent {
    let columns = vec![
        workloads::Col::text(
            "part",
            "Ready",
            |service| Key::Number(service.number("ready") as i64),
            |service| {
                Cell::Bar(Bar::progress(
                    service.number("ready"),
                    service.number("wanted"),
                    "ready",
                ))
            },
        )
        .class("bars"),
        workloads::Col::number(
            "ready",
            "of",
            |service| service.number("ready").into(),
            |service| {
                let (ready, desired) = (service.number("ready"), service.number("wanted"));
                Cell::Text(format!("{}/{}", count(ready), count(desired)))
            },
        ),
        workloads::metric("version", "Version"),
        workloads::metric("restarts", "Restarts"),
    ];
    let empty_text = "No services. `proffer services --service web.yaml` starts the scheduler with one.";
    workloads::list(view, SERVICE, columns, empty_text)
}

pub(super) fn detail(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let service = match workloads::find(view, SERVICE, framework, id) {
        Ok(service) => service,
        Err(result) => return *result,
    };
    let (ready, desired) = (service.number("ready"), service.number("wanted"));
    let outdated = service.number("outdated");
    let is_rolling_out = service.details::<Details>().is_rolling;
    let version = match (is_rolling_out, outdated) {
        (true, 0) => "rolling out".to_owned(),
        (true, _) => format!("rolling out, {} to go", count(outdated)),
        (false, 0) => String::new(),
        (false, _) => format!("{} outdated", pluralize(outdated, "instance")),
    };
    let mut stats = vec![
        Stat::new("Ready", count(ready), format!("of {}", count(desired))),
        Stat::new("Version", count(service.number("version")), version),
        Stat::new("Replaced", count(service.number("restarts")), "instances so far"),
    ];
    stats.extend(view.extras.service.iter().flat_map(|status| live_stats(view, status)));
    stats.extend(usage_stats(view, service));
    let mut sections = vec![Section::new("figures", "", Body::Stats(stats))];
    let listed = service.instances.len() as u64;
    let note = match listed < desired {
        true => format!("{} of them, the worst first", count(listed)),
        false => count(listed),
    };
    sections.push(Section::table("instances", "Instances", instances(view, service)).note(note));
    let scaling = view.extras.service.as_ref().and_then(|status| scaling(view, status));
    let has_fixed_count = scaling.is_none();
    sections.extend(scaling);
    sections.extend(finished::of_workload(view, service));
    sections.extend(events::of_workload(view));
    sections.extend(service_versions::sections(view));
    sections.push(workloads::details(view, service));
    let action = |text: &str, action| Link::new(text, Action::on_workload(action, service).page());
    let mut actions = Vec::new();
    if view.may(&Action::on_workload(WorkloadAction::Scale, service)) && !service.path.is_empty() {
        actions.extend(has_fixed_count.then(|| action("Scale…", WorkloadAction::Scale)));
        actions.extend([
            action("Restart…", WorkloadAction::Restart),
            action("Roll back…", WorkloadAction::RollBack),
            action("Stop…", WorkloadAction::Remove),
        ]);
    }
    let heading = workloads::heading(view, service, Link::new("Services", "/ui/services"), actions);
    PageContent::new(heading, sections).into()
}

/// Returns the primary and the last backup, if the service has them.
fn live_stats(view: &View<'_>, status: &ServiceStatus) -> Vec<Stat> {
    let state = &status.live_state;
    let primary = status
        .instances
        .iter()
        .find(|instance| Some(instance.index) == state.primary);
    let primary = primary.map(|instance| Stat::new("Primary", name(&status.name_of(instance)), name(&instance.host)));
    let backup = state.last_backup.as_ref().map(|backup| {
        Stat::new(
            "Last backup",
            clock(backup.at_ms.cast_signed(), view.now),
            name(&backup.id),
        )
    });
    primary.into_iter().chain(backup).collect()
}

/// Returns the latest sample of each measured task, by framework id and task id.
fn usage<'a>(view: &View<'a>) -> HashMap<(&'a str, &'a str), UsageSample> {
    let usage = view.extras.usage.as_ref().and_then(|usage| usage.as_ref().ok());
    usage.map(Usage::by_task).unwrap_or_default()
}

/// Sums the usage of the service's measured tasks, with their sidecars, and compares it with their allocation.
fn usage_stats(view: &View<'_>, service: &Workload) -> Vec<Stat> {
    let (usage, tasks) = (usage(view), view.model.active_tasks_of(service));
    let measured = tasks.iter();
    let measured =
        measured.filter_map(|task| Some((*task, usage.get(&(task.framework_id.as_str(), task.id.as_str()))?)));
    let measured: Vec<(&Task, &UsageSample)> = measured.collect();
    let scope = match (measured.len() as u64, tasks.len() as u64) {
        (0, _) => return Vec::new(),
        (some, all) if some < all => format!(", in {} of {}", count(some), pluralize(all, "task")),
        _ => String::new(),
    };
    let allocated: Amounts = measured.iter().map(|(task, _)| task.resources).sum();
    let used = |of: fn(&UsageSample) -> u64| measured.iter().map(|(_, sample)| of(sample)).sum();
    vec![
        Stat::new(
            "CPUs in use",
            amount(used(UsageSample::cpus)),
            format!("of {}{scope}", amount(allocated.cpus)),
        ),
        Stat::new(
            "Memory in use",
            mebibytes(used(UsageSample::mem)),
            format!("of {}{scope}", mebibytes(allocated.mem)),
        ),
    ]
}

/// Builds the section on how the number of instances is chosen, unless it is fixed.
fn scaling(view: &View<'_>, status: &ServiceStatus) -> Option<Section> {
    let section = |body| Section::new("scaling", "Scaling", body);
    if let InstanceCount::PerAgent(_) = status.spec.instances {
        return Some(section(Body::note("One instance runs on each matching agent.")));
    }
    let (policy, state) = (status.spec.autoscale.as_ref()?, status.autoscale.as_ref());
    let load = |value: f64| amount((value * 1000.0).round() as u64);
    let bounds = format!("{} to {} instances, by {}", policy.min, policy.max, policy.source());
    let measured = state.and_then(|state| {
        Some(format!(
            "{}, with a target of {}",
            load(state.value?),
            load(state.target)
        ))
    });
    let changed = state.and_then(|state| state.last_decision.as_ref()).map(|decision| {
        let (at, from, to) = (
            clock(decision.at_ms.cast_signed(), view.now),
            decision.from,
            decision.to,
        );
        format!(
            "{at}: from {from} to {to} instances at a load of {}",
            load(decision.value)
        )
    });
    let pairs = [
        ("Autoscaling", Some(bounds)),
        ("Load", measured),
        ("State", state.map(|state| plain(&state.reason))),
        (
            "Missing sample",
            state.and_then(|state| state.sample_error.as_deref()).map(plain),
        ),
        ("Last change", changed),
    ];
    let known = |(title, text): (_, Option<String>)| Some((title, Cell::Text(text?)));
    Some(section(Body::pairs(pairs.into_iter().filter_map(known))))
}

fn instances(view: &View<'_>, service: &Workload) -> Table {
    let (tasks, terminated) = (instance_tasks(view, service), last_terminated(view, service));
    let usage = usage(view);
    let status = view.extras.service.as_ref();
    let reported = status.iter().flat_map(|status| &status.instances);
    let reported: HashMap<String, _> = reported.map(|status| (status.index.to_string(), status)).collect();
    let rows = service.instances.iter().map(|instance| {
        let task = tasks.get(instance.task.as_str()).copied();
        let ports = Cell::Text(task.map(|task| endpoints(view, task)).unwrap_or_default());
        let reported = reported.get(&instance.name);
        let version = match reported.and_then(|reported| reported.version) {
            Some(version) if status.is_some_and(|status| status.instance_version == version) => {
                Cell::Text(count(version))
            }
            Some(version) => Cell::Text(format!("{}, outdated", count(version))),
            None => Cell::none(),
        };
        let previous = terminated.get(format!("{}.{}", service.name, instance.name).as_str());
        let previous = previous.filter(|task| instance.condition != Condition::Good || is_failed(task.state));
        let previous = previous.map_or_else(Cell::none, |task| {
            let href = format!("{}#output", links::task(&task.framework_id, &task.id));
            Cell::Link(Link::new("output", href))
        });
        let message = reported
            .and_then(|reported| reported.pending_reason.as_ref())
            .unwrap_or(&instance.text);
        let refused_binds = task.and_then(|task| task.refused_binds.as_deref());
        let message = match refused_binds.filter(|binds| !message.contains(binds)) {
            Some(binds) if message.is_empty() => binds.to_owned(),
            Some(binds) => format!("{message}; {binds}"),
            None => message.to_owned(),
        };
        let message = match message.is_empty() {
            true => Cell::Text(message),
            false => Cell::Muted(plain(&message)),
        };
        let [index, state, task_link, agent] = instance_cells(view, service, instance, task);
        let since = Cell::time(task.and_then(|task| task.update_time()), view.now);
        let sample = usage.get(&(service.framework_id.as_str(), instance.task.as_str()));
        let cpus = sample.map_or_else(Cell::none, |sample| Cell::Text(amount(sample.cpus())));
        let memory = sample.map_or_else(Cell::none, |sample| Cell::Text(mebibytes(sample.mem())));
        // The last exit is next to the state, where a narrow screen shows it.
        let cells = [
            index, state, previous, task_link, agent, version, cpus, memory, ports, since, message,
        ];
        (instance.name.clone(), cells)
    });
    let headers = [
        ("Instance", "num"),
        ("State", ""),
        ("Last exit", ""),
        ("Task", ""),
        ("Agent", ""),
        ("Version", ""),
        ("cpus", "num"),
        ("memory", "num"),
        ("Endpoints", ""),
        ("Since", "num"),
        ("Message", "message"),
    ];
    Table::new(headers, rows, "The service has no instances.")
}

/// Returns the most recently terminated task of each instance, such as `web.2`. Sidecars are left out.
fn last_terminated<'a>(view: &View<'a>, service: &Workload) -> HashMap<&'a str, &'a Task> {
    let tasks = view.model.tasks.iter().chain(view.extras.finished_tasks());
    let tasks = tasks.filter(|task| {
        task.state.is_terminal()
            && task.framework_id == service.framework_id
            && task.workload() == Some((SERVICE, service.name.as_str()))
            && task.label("sidecar").is_none()
    });
    let mut tasks: Vec<&Task> = tasks.collect();
    tasks.sort_by_key(|task| task.update_time());
    tasks
        .into_iter()
        .filter_map(|task| Some((task.instance()?, task)))
        .collect()
}

/// Returns the tasks of a workload's instances, by id.
pub(super) fn instance_tasks<'a>(view: &View<'a>, workload: &'a Workload) -> HashMap<&'a str, &'a Task> {
    let ids: HashSet<&str> = workload.instances.iter().map(|instance| &*instance.task).collect();
    let tasks = view.model.tasks.iter();
    let tasks = tasks.filter(|task| task.framework_id == workload.framework_id && ids.contains(&*task.id));
    tasks.map(|task| (&*task.id, task)).collect()
}

/// Returns the cells with an instance's name, state, task and agent.
pub(super) fn instance_cells(
    view: &View<'_>,
    workload: &Workload,
    instance: &Instance,
    task: Option<&Task>,
) -> [Cell; 4] {
    let agent = task.and_then(|task| task.agent).map(|at| &view.model.agents[at]);
    [
        Cell::Text(name(&instance.name)),
        Cell::State(state_labels::condition(instance.condition), name(&instance.state)),
        match instance.task.as_str() {
            "" => Cell::none(),
            id => Cell::named(id, links::task(&workload.framework_id, id)),
        },
        Cell::agent(agent),
    ]
}

/// Formats a task's first ports as `host:port`.
fn endpoints(view: &View<'_>, task: &Task) -> String {
    let host = task.agent.map_or("", |at| view.model.agents[at].host.as_str());
    let ports = task.ports.iter().take(3).map(|port| address::join(host, port));
    name(&ports.collect::<Vec<_>>().join(", "))
}
