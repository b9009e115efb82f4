//! Output of `proffer service ls`, `show`, `versions` and `plan`, built from the JSON responses of the services
//! scheduler.
//!
//! A [`Formatted`] field has two forms: a string for the output formats `table` and `json`, and a typed value for
//! JSON Lines and YAML.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_pages::text::plain;
use proffer_services::ServiceSpec;
use proffer_services::diff::Difference;
use proffer_units::{format_duration, unix_time};
use serde::Serialize;
use serde_json::Value;

use super::history::diff_lines;
use crate::commands::workload::items;
use crate::commands::{OutputArgs, abbreviated_list};
use crate::exit::Failure;
use crate::output::{Format, Formatted, OptionalText, columns, document, lines, optional, print, printable, yes_or_no};

/// Maximum number of instances for which the check output or the refused attempts to bind a port are shown.
const INSTANCES_MAX: usize = 5;

/// A number that may be absent.
type Count = Formatted<Option<u64>>;

#[derive(Serialize)]
struct ServiceRow {
    id: String,
    version: Count,
    wanted: Count,
    running: Count,
    ready: Count,
    update: String,
    restarts: Count,
    role: OptionalText,
}

columns!(row: ServiceRow {
    "ID" => row.id,
    "VERSION" => row.version,
    "WANTED" => row.wanted,
    "RUNNING" => row.running,
    "READY" => row.ready,
    "UPDATE" => row.update,
    "RESTARTS" => row.restarts,
    "ROLE" => row.role,
});

pub(super) fn services(output: &OutputArgs, all: &Value) -> Result<(), Failure> {
    let services = || all.as_object().into_iter().flatten();
    if let Some(outage) = services().find_map(|(_, service)| outage(service)) {
        eprintln!("{outage}");
    }
    let rows = services().map(|(id, service)| ServiceRow {
        id: id.clone(),
        version: service["version"].as_u64().into(),
        wanted: wanted(service).into(),
        running: service["running"].as_u64().into(),
        ready: service["ready"].as_u64().into(),
        update: match service["removed"].as_bool() {
            Some(true) => "ends".to_owned(),
            _ => text(&service["update"]["state"]),
        },
        restarts: service["restarts"].as_u64().into(),
        role: optional(text(&service["role"])),
    });
    Ok(print(output.output, &rows.collect::<Vec<_>>())?)
}

#[derive(Serialize)]
struct InstanceRow<'a> {
    index: Count,
    /// The state. Its string form also mentions a crash loop.
    state: Formatted<String>,
    crash_looping: bool,
    /// True if the instance's agent does not respond.
    #[serde(rename = "silent")]
    is_unresponsive: bool,
    ready: bool,
    version: Count,
    host: OptionalText,
    ports: Formatted<BTreeMap<String, Option<u64>>>,
    task: OptionalText,
    #[serde(rename = "last_end")]
    last_exit: OptionalText,
    /// Seconds since the instance last ended.
    #[serde(rename = "last_end_ago")]
    last_exit_ago: Formatted<Option<u64>>,
    waits_for: OptionalText,
    check_output: OptionalText,
    refused_binds: OptionalText,
    old_address: OptionalText,
    /// The service's version and update status, repeated in every row.
    service_version: &'a Value,
    update: &'a Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    recent_failures: &'a Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    ignored_labels: &'a Value,
}

columns!(row: InstanceRow<'_> {
    "INDEX" => row.index,
    "STATE" => if row.is_unresponsive { "silent".to_owned() } else { row.state.to_string() },
    "READY" => yes_or_no(row.ready),
    "VERSION" => row.version,
    "HOST" => row.host,
    "PORTS" => row.ports,
    "TASK" => row.task,
    "LAST EXIT" => match row.last_exit_ago.to_string().as_str() {
        "" => row.last_exit.to_string(),
        ago => format!("{ago}: {}", row.last_exit),
    },
});

/// Prints the instances of a service and the status of its update.
pub(super) fn instances(output: &OutputArgs, service: &Value) -> Result<(), Failure> {
    let rows = items(&service["instances"]).map(|instance| {
        let ports = items(&instance["ports"]);
        let numbers = ports.clone().map(|port| (text(&port["name"]), port["port"].as_u64()));
        let ports = ports.map(|port| format!("{}:{}", text(&port["name"]), port["port"]));
        let state = text(&instance["state"]);
        let (is_crash_looping, is_unresponsive) = (instance["crash_looping"] == true, instance["silent"] == true);
        let last_exit_ago = seconds_since(&instance["last_end_ms"]);
        InstanceRow {
            index: instance["index"].as_u64().into(),
            state: Formatted::new(
                state.clone(),
                state + if is_crash_looping { " (crash loop)" } else { "" },
            ),
            crash_looping: is_crash_looping,
            is_unresponsive,
            ready: instance["ready"].as_bool() == Some(true),
            version: instance["version"].as_u64().into(),
            host: optional(text(&instance["host"])),
            ports: Formatted::new(numbers.collect(), ports.collect::<Vec<_>>().join(",")),
            task: optional(text(&instance["task_id"])),
            last_exit: optional(text(&instance["last_end"])),
            last_exit_ago: Formatted::new(
                last_exit_ago.map(|seconds| seconds as u64),
                last_exit_ago.map(compact_ago).unwrap_or_default(),
            ),
            service_version: &service["version"],
            update: &service["update"],
            recent_failures: &service["recent_failures"],
            ignored_labels: &service["ignored_labels"],
            waits_for: optional(text(&instance["waits_for"])),
            check_output: optional(text(&instance["check_output"])),
            refused_binds: optional(text(&instance["refused_binds"])),
            old_address: optional(text(&instance["old_address"])),
        }
    });
    if output.output == Format::Table {
        let update = &service["update"];
        let mut line = format!("version {}, update {}", service["version"], text(&update["state"]));
        for (name, reason) in [("because", &update["reason"]), ("reverted because", &update["reverts"])] {
            if let Some(why) = reason.as_str() {
                line.push_str(&format!(", {name} {why}"));
            }
        }
        let notes = [
            role(service),
            super::scaling::notes(service),
            wait_reasons(service),
            ignored_labels(service),
            recent_failures(service),
            check_outputs(service),
            instance_notes(service, "refused_binds", ""),
            instance_notes(service, "old_address", ":"),
            images(service),
            sidecars(service),
            volumes(service),
        ]
        .concat();
        lines([line].into_iter().chain(outage(service)).chain(notes))?;
    }
    Ok(print(output.output, &rows.collect::<Vec<_>>())?)
}

/// Describes the latest exits that the scheduler did not request.
fn recent_failures(service: &Value) -> Vec<String> {
    let line = |failure: &Value| {
        let [task, host, message] = ["task_id", "host", "message"].map(|field| plain(&text(&failure[field])));
        let when = seconds_since(&failure["at_ms"]).map(ago).unwrap_or_default();
        format!("{task} exited on {host} {when}: {message}")
    };
    items(&service["recent_failures"]).map(line).collect()
}

/// The desired number of instances. Older schedulers have it only in the specification.
pub(super) fn wanted(service: &Value) -> Option<u64> {
    service["wanted"].as_u64().or(service["spec"]["instances"].as_u64())
}

/// Describes the labels that have no effect, from a service's status or from the response to a change.
pub(super) fn ignored_labels(service: &Value) -> Vec<String> {
    items(&service["ignored_labels"])
        .map(|note| plain(&text(note)))
        .collect()
}

/// Describes the role, which older schedulers do not report.
fn role(service: &Value) -> Vec<String> {
    let role = service["role"].as_str().map(|role| format!("role {role}"));
    role.into_iter().collect()
}

/// Describes the output of the last failed check, for the first few instances.
fn check_outputs(service: &Value) -> Vec<String> {
    let instances = items(&service["instances"]);
    let lines = instances.filter_map(|instance| {
        let name = instance_name(service, instance);
        let output = printable(instance["check_output"].as_str()?);
        Some(format!("the last failed check of {name} printed: {output}"))
    });
    lines.take(INSTANCES_MAX).collect()
}

/// Prints a text field of the first few instances that have it, after the instance's name and `separator`.
fn instance_notes(service: &Value, field: &str, separator: &str) -> Vec<String> {
    let lines = items(&service["instances"]).filter_map(|instance| {
        let name = instance_name(service, instance);
        Some(format!("{name}{separator} {}", plain(instance[field].as_str()?)))
    });
    lines.take(INSTANCES_MAX).collect()
}

/// Describes an outage in which most agents do not respond.
fn outage(service: &Value) -> Option<String> {
    let outage = service["outage"].as_object()?;
    let since = seconds_since(&outage["since_ms"]).map(ago).unwrap_or_default();
    Some(format!(
        "{} of {} agents with instances do not answer (since {since}); their endpoints stay listed, and replacements wait",
        outage["silent"], outage["agents"]
    ))
}

/// Describes what pending instances wait for, grouped by reason.
pub(crate) fn wait_reasons(service: &Value) -> Vec<String> {
    let id = text(&service["spec"]["id"]);
    let mut reasons: Vec<(String, Vec<String>)> = Vec::new();
    for instance in items(&service["instances"]) {
        let Some(why) = instance["waits_for"].as_str() else {
            continue;
        };
        let name = instance_name(service, instance);
        match reasons.iter_mut().find(|(existing, _)| existing == why) {
            Some((_, names)) => names.push(name),
            None => reasons.push((why.to_owned(), vec![name])),
        }
    }
    let lines = reasons.into_iter().map(|(why, names)| {
        let verb = if names.len() == 1 { "waits" } else { "wait" };
        let names = abbreviated_list(names.iter().map(String::as_str)).unwrap_or_default();
        format!("{names} {verb}: {}", plain(&why))
    });
    let actions = items(&service["pending"]).filter(|action| action["index"].is_null());
    let of_service = std::iter::once(&service["waits_for"]).chain(actions.map(|action| &action["reason"]));
    let of_service = of_service.filter_map(|why| Some(format!("{id} waits: {}", plain(why.as_str()?))));
    of_service.chain(lines).collect()
}

#[derive(Serialize)]
struct WaitReasonRow {
    instance: String,
    why: String,
}

columns!(row: WaitReasonRow {
    "INSTANCE" => row.instance,
    "WHY" => row.why,
});

/// Lists what the instances of a service wait for.
pub(super) fn why(output: &OutputArgs, service: &Value) -> Result<(), Failure> {
    let id = text(&service["spec"]["id"]);
    let row = |instance: &Value, field: &str| {
        Some(WaitReasonRow {
            instance: instance_name(service, instance),
            why: instance[field].as_str()?.to_owned(),
        })
    };
    let instances = items(&service["instances"]);
    let mut subjects = std::iter::once(service).chain(instances.clone());
    if output.output == Format::Table
        && !subjects.any(|subject| subject["waits_for"].is_string() || subject["old_address"].is_string())
    {
        let (ready, wanted) = (&service["ready"], wanted(service).unwrap_or_default());
        let summary = format!("{ready} of {wanted} instances of {id} are ready");
        lines(
            [summary]
                .into_iter()
                .chain(instance_notes(service, "refused_binds", "")),
        )?;
        return Ok(());
    }
    let rows =
        instances.flat_map(|instance| ["waits_for", "old_address", "refused_binds"].map(|field| row(instance, field)));
    let of_service = service["waits_for"].as_str().map(|why| WaitReasonRow {
        instance: id.clone(),
        why: why.to_owned(),
    });
    let rows: Vec<_> = of_service.into_iter().chain(rows.flatten()).collect();
    Ok(print(output.output, &rows)?)
}

/// Returns the seconds elapsed since a Unix time in milliseconds.
fn seconds_since(at_ms: &Value) -> Option<f64> {
    let at = Duration::from_millis(at_ms.as_u64().filter(|at_ms| *at_ms > 0)?);
    Some(unix_time::now().saturating_sub(at).as_secs_f64())
}

/// Formats an age as `1m 30s ago`. `-o json` has this form in `last_end_ago`, so it must not change.
fn compact_ago(seconds: f64) -> String {
    let seconds = seconds as u64;
    let units = [
        ("d", seconds / 86_400),
        ("h", seconds / 3600 % 24),
        ("m", seconds / 60 % 60),
        ("s", seconds % 60),
    ];
    let largest = units.iter().skip_while(|(_, count)| *count == 0).take(2);
    let parts = largest.filter(|(_, count)| *count > 0);
    let text: String = parts.map(|(unit, count)| format!("{count}{unit} ")).collect();
    format!("{}ago", if text.is_empty() { "0s " } else { &text })
}

fn ago(seconds: f64) -> String {
    format!("{} ago", format_duration(Duration::from_secs_f64(seconds)))
}

/// Warns if instances of one version run different images, which happens when a tag moves during a rollout.
fn images(service: &Value) -> Vec<String> {
    let mut versions: BTreeMap<String, BTreeMap<String, Vec<String>>> = BTreeMap::new();
    for instance in items(&service["instances"]) {
        if let Some(image) = instance["image"].as_str() {
            let images = versions.entry(text(&instance["version"])).or_default();
            let short: String = image.chars().take("sha256:".len() + 12).collect();
            images.entry(short).or_default().push(text(&instance["index"]));
        }
    }
    let lines = { versions.into_iter() }.filter(|(_, images)| images.len() > 1);
    let lines = lines.map(|(version, images)| {
        let images = images
            .into_iter()
            .map(|(image, indices)| format!("{image} (instance {})", indices.join(", ")));
        let images = images.collect::<Vec<_>>().join(", ");
        let id = text(&service["spec"]["id"]);
        format!("version {version} runs from different images: {images}; `proffer service restart {id}` fixes that")
    });
    lines.collect()
}

/// Describes the sidecars of each instance.
fn sidecars(service: &Value) -> Vec<String> {
    let instances = items(&service["instances"]);
    let lines = instances.filter_map(|instance| {
        let sidecars = instance["sidecars"].as_array()?.iter();
        let states = sidecars.map(|item| format!("{} {}", text(&item["name"]), text(&item["state"])));
        let states = states.collect::<Vec<_>>().join(", ");
        Some(format!("{} has sidecars: {states}", instance_name(service, instance)))
    });
    lines.collect()
}

/// Describes persistent volumes that no running instance uses.
fn volumes(service: &Value) -> Vec<String> {
    let waiting = items(&service["instances"]).filter(|item| item["state"] == "missing");
    let waiting = waiting.map(|item| ("has", &item["volumes"]));
    let retained = items(&service["kept_volumes"]).map(|item| ("has left", item));
    let lines = waiting
        .chain(retained)
        .filter(|(_, volumes)| volumes["volumes"][0].is_string());
    let lines = lines.map(|(verb, volumes)| {
        let ids: Vec<_> = items(&volumes["volumes"]).map(text).collect();
        let (id, index) = (text(&service["spec"]["id"]), &volumes["index"]);
        let (host, agent) = (text(&volumes["host"]), text(&volumes["agent_id"]));
        format!("{id}.{index} {verb} its volumes {} on {host} ({agent})", ids.join(", "))
    });
    lines.collect()
}

#[derive(Serialize)]
struct VersionRow {
    version: u64,
    instance_version: u64,
    at_ms: u64,
    by: OptionalText,
    /// A number, or `per-agent`.
    instances: Value,
    done: bool,
    reverts: OptionalText,
}

columns!(row: VersionRow {
    "VERSION" => row.version,
    "INSTANCE VERSION" => row.instance_version,
    "INSTANCES" => text(&row.instances),
    "WHEN" => seconds_since(&row.at_ms.into()).map(ago).unwrap_or_default(),
    "BY" => row.by,
    "STABLE" => if row.done { "yes" } else { "" },
    "REVERTS" => row.reverts,
});

/// Lists versions, newest first.
pub(super) fn versions(output: &OutputArgs, versions: &Value) -> Result<(), Failure> {
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let history = items(&versions["history"]).rev();
    let rows = std::iter::once(versions).chain(history).map(|version| VersionRow {
        version: number(&version["version"]),
        instance_version: number(&version["instance_version"]),
        at_ms: number(&version["at_ms"]),
        by: optional(text(&version["by"])),
        instances: version["spec"]["instances"].clone(),
        done: versions["stable"] == version["version"],
        reverts: optional(text(&version["reverts"])),
    });
    Ok(print(output.output, &rows.collect::<Vec<_>>())?)
}

/// Prints the plan for a specification.
pub(crate) fn plan(format: Format, spec: &ServiceSpec, plan: &Value) -> Result<(), Failure> {
    if format != Format::Table {
        return Ok(document(format, plan)?);
    }
    let mut text = vec![match plan["version"].as_u64() {
        Some(version) => format!("{} has version {version}", spec.id),
        None => format!("{} is new", spec.id),
    }];
    text.extend(role(plan));
    let differences = items(&plan["differences"]);
    for difference in differences.filter(|difference| difference["field"] != "") {
        let difference: Difference = serde_json::from_value(difference.clone()).map_err(anyhow::Error::from)?;
        text.extend(difference.details().iter().flat_map(diff_lines));
    }
    if plan["replaces"] != 0 {
        text.push(format!(
            "replaces {} instances; at least {} stay ready",
            plan["replaces"], plan["least_ready"]
        ));
    }
    for start in items(&plan["starts"]) {
        let (index, host, agent) = (&start["index"], &start["host"], &start["agent_id"]);
        let (host, agent) = (host.as_str().unwrap_or_default(), agent.as_str().unwrap_or_default());
        text.push(format!("starts {}.{index} on {host} ({agent})", spec.id));
    }
    if plan["without_place"] != 0 {
        let why = plan["obstacles"]
            .as_str()
            .map_or(String::new(), |why| format!(": {why}"));
        text.push(format!("cannot place {} instances now{why}", plan["without_place"]));
    } else if let Some(why) = plan["obstacles"].as_str() {
        text.push(format!("starts no instance: {}", plain(why)));
    }
    text.extend(side_effects(plan));
    for index in items(&plan["ends"]) {
        text.push(format!("stops {}.{index}", spec.id));
    }
    lines(text)?;
    Ok(())
}

/// Describes the effects of a change on quotas and on revocable tasks.
fn side_effects(plan: &Value) -> Vec<String> {
    let mut effects = Vec::new();
    for quota in items(&plan["quota"]) {
        let (role, resource) = (text(&quota["role"]), text(&quota["resource"]));
        let of_limit = quota["limit"].as_f64().map(|limit| format!(" of at most {limit}"));
        let (used, more) = (&quota["used"], &quota["more"]);
        let over_limit = if quota["beyond_limit"] == true {
            ", which exceeds the limit"
        } else {
            ""
        };
        let of_limit = of_limit.unwrap_or_default();
        effects.push(format!(
            "adds {more} {resource} to the role {role}, which uses {used}{of_limit}{over_limit}"
        ));
    }
    for preemption in items(&plan["recalls"]) {
        let tasks = items(&preemption["tasks"]).map(text);
        let (host, tasks) = (text(&preemption["host"]), tasks.collect::<Vec<_>>().join(", "));
        effects.push(match tasks.is_empty() {
            true => format!("preempts revocable resources on {host}"),
            false => format!("preempts revocable tasks on {host}: {tasks}"),
        });
    }
    effects
}

/// Returns the name of an instance, such as `web.2`.
fn instance_name(service: &Value, instance: &Value) -> String {
    format!("{}.{}", text(&service["spec"]["id"]), instance["index"])
}

/// Formats a JSON value for display; null becomes empty.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
