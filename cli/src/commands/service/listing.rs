//! Output of `proffer service ls` and `show`, and of `proffer why` for a service.
//!
//! A [`Formatted`] field has two forms: a string for the output formats `table` and `json`, and a typed value for
//! JSON Lines and YAML.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_control_api::services::{Instance, ServiceStatus, State, VolumeLocation};
use proffer_pages::text::plain;
use proffer_units::{format_duration, unix_time};
use serde::Serialize;
use serde_json::{Value, json};

use crate::commands::{OutputArgs, abbreviated_list};
use crate::exit::Failure;
use crate::output::{
    Format, Formatted, OptionalText, columns, optional, or_dash, print, printable, sentences, yes_or_no,
};
use crate::times::age;

/// Maximum number of instances for which the check output or the refused attempts to bind a port are shown.
const INSTANCES_MAX: usize = 5;

/// A number that may be absent.
type Count = Formatted<Option<u64>>;

fn count(number: impl Into<u64>) -> Count {
    Some(number.into()).into()
}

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
} terminal {
    "ID" => row.id,
    "READY" => format!("{}/{}", row.ready, row.wanted),
    "UPDATE" => if row.update == "ends" { "removing" } else { &row.update },
    "VERSION" => row.version,
    "RESTARTS" => row.restarts,
    "ROLE" => row.role,
} optional ["VERSION"]);

pub(super) fn services(output: &OutputArgs, all: &BTreeMap<String, ServiceStatus>) -> Result<(), Failure> {
    if let Some(outage) = all.values().find_map(outage) {
        eprintln!("{outage}");
    }
    let rows = all.iter().map(|(id, service)| ServiceRow {
        id: id.clone(),
        version: count(service.version),
        wanted: count(service.wanted),
        running: count(service.running),
        ready: count(service.ready),
        update: if service.removed {
            "ends".to_owned()
        } else {
            word(service.update.state)
        },
        restarts: count(service.restarts),
        role: optional(&service.role),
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
    ports: Formatted<BTreeMap<&'a str, u16>>,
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
    service_version: u64,
    update: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    recent_failures: Option<Value>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    ignored_labels: &'a [String],
    #[serde(skip)]
    running_since_ms: Option<u64>,
}

columns!(row: InstanceRow<'_> {
    "INDEX" => row.index,
    "STATE" => if row.is_unresponsive { "silent".to_owned() } else { row.state.to_string() },
    "READY" => yes_or_no(row.ready),
    "VERSION" => row.version,
    "HOST" => row.host,
    "PORTS" => row.ports,
    "TASK" => row.task,
    "LAST EXIT" => row.describe_last_exit(),
} terminal {
    "INDEX" => row.index,
    "STATE" => match (row.is_unresponsive, row.crash_looping) {
        (true, _) => "silent",
        (false, true) => "crashing",
        (false, false) => row.state.value().as_str(),
    },
    "READY" => yes_or_no(row.ready),
    "VERSION" => or_dash(*row.version.value()),
    "HOST" => row.host,
    "PORTS" => row.ports,
    "AGE" => age(row.running_since_ms.unwrap_or(0)),
    "LAST EXIT" => row.describe_last_exit(),
} optional ["LAST EXIT", "PORTS"]);

impl<'a> InstanceRow<'a> {
    fn new(service: &'a ServiceStatus, instance: &'a Instance) -> Self {
        let ports = instance.ports.iter();
        let numbers = ports.clone().map(|port| (port.name.as_str(), port.port));
        let ports = Vec::from_iter(ports.map(|port| format!("{}:{}", port.name, port.port)));
        let (state, note) = (
            word(instance.state),
            if instance.crash_looping { " (crash loop)" } else { "" },
        );
        let last_exit_ago = instance.last_exit_ms.and_then(since).map(|age| age.as_secs());
        Self {
            index: count(instance.index),
            state: Formatted::new(state.clone(), state + note),
            crash_looping: instance.crash_looping,
            is_unresponsive: instance.silent,
            ready: instance.ready,
            version: instance.version.into(),
            host: optional(&instance.host),
            ports: Formatted::new(numbers.collect(), ports.join(",")),
            task: instance.task_id.clone().into(),
            last_exit: instance.last_exit.clone().into(),
            last_exit_ago: Formatted::new(last_exit_ago, last_exit_ago.map(compact_ago).unwrap_or_default()),
            waits_for: instance.pending_reason.clone().into(),
            check_output: optional(instance.check_output.clone().unwrap_or_default()),
            refused_binds: instance.refused_binds.clone().into(),
            old_address: instance.old_address.clone().into(),
            service_version: service.version,
            update: json!(service.update),
            recent_failures: (!service.recent_failures.is_empty()).then(|| json!(service.recent_failures)),
            ignored_labels: &service.ignored_labels,
            running_since_ms: instance.running_since_ms,
        }
    }

    fn describe_last_exit(&self) -> String {
        match self.last_exit_ago.value() {
            Some(_) => format!("{}: {}", self.last_exit_ago, self.last_exit),
            None => self.last_exit.to_string(),
        }
    }
}

/// Prints the instances of a service and the status of its update.
pub(super) fn instances(output: &OutputArgs, service: &ServiceStatus) -> Result<(), Failure> {
    if output.output == Format::Table {
        let update = &service.update;
        let mut line = format!("version {}, update {}", service.version, word(update.state));
        for (name, reason) in [
            ("because", &update.reason),
            ("reverted because", &update.rollback_reason),
        ] {
            line.extend(reason.iter().map(|why| format!(", {name} {why}")));
        }
        // Older schedulers do not report the role.
        let role = (!service.role.is_empty()).then(|| format!("role {}", service.role));
        let notes = [
            [
                Some(line),
                outage(service),
                role,
                latest_verdict(service),
                outdated_secrets(service),
            ]
            .into_iter()
            .flatten()
            .collect(),
            live_state(service),
            super::scaling::notes(service),
            wait_reasons(service),
            service.ignored_labels.clone(),
            recent_failures(service),
            // The instances are ready again after a rollback, but the output may still explain it.
            check_outputs_of(service, |instance| !instance.ready || update.rollback_reason.is_some()),
            instance_notes(service, |instance| &instance.warning, ":"),
            instance_notes(service, |instance| &instance.refused_binds, ""),
            instance_notes(service, |instance| &instance.old_address, ":"),
            images(service),
            sidecars(service),
            volumes(service),
        ];
        sentences(notes.concat())?;
    }
    let rows = service
        .instances
        .iter()
        .map(|instance| InstanceRow::new(service, instance));
    Ok(print(output.output, &rows.collect::<Vec<_>>())?)
}

/// Describes the primary and the last backup.
pub(crate) fn live_state(service: &ServiceStatus) -> Vec<String> {
    let state = &service.live_state;
    let primary = state
        .primary
        .map(|index| format!("the primary is {}.{index}", service.spec.id));
    let backup = state
        .last_backup
        .as_ref()
        .map(|backup| format!("the last backup is {}, from {}", plain(&backup.id), ago(backup.at_ms)));
    primary.into_iter().chain(backup).collect()
}

pub(crate) fn outdated_secrets(service: &ServiceStatus) -> Option<String> {
    service.secrets_problem(&service.spec.id)
}

fn latest_verdict(service: &ServiceStatus) -> Option<String> {
    let change = service.verdicts.changes.iter().rfind(|change| !change.automatic)?;
    let verdict = &change.verdict;
    Some(format!(
        "last change (version {}): {}: {}",
        change.version, verdict.state, verdict.reason
    ))
}

/// Describes the latest exits that the scheduler did not request.
fn recent_failures(service: &ServiceStatus) -> Vec<String> {
    let failures = service.recent_failures.iter();
    let lines = failures.map(|exit| {
        format!(
            "{} exited on {} {}: {}",
            exit.task_id,
            exit.host,
            ago(exit.at_ms),
            exit.message
        )
    });
    lines.collect()
}

/// Describes the output of the last failed check, for the first few instances that are not ready.
pub(super) fn check_outputs(service: &ServiceStatus) -> Vec<String> {
    check_outputs_of(service, |instance| !instance.ready)
}

fn check_outputs_of(service: &ServiceStatus, is_selected: impl Fn(&Instance) -> bool) -> Vec<String> {
    let lines = service
        .instances
        .iter()
        .filter(|instance| is_selected(instance))
        .filter_map(|instance| {
            let (name, output) = (service.name_of(instance), printable(instance.check_output.as_ref()?));
            Some(format!("the last failed check of {name} printed: {output}"))
        });
    lines.take(INSTANCES_MAX).collect()
}

/// Describes a field of the first few instances that have it, after the instance's name and `separator`.
fn instance_notes(service: &ServiceStatus, field: fn(&Instance) -> &Option<String>, separator: &str) -> Vec<String> {
    let note = |instance| {
        Some(format!(
            "{}{separator} {}",
            service.name_of(instance),
            field(instance).as_ref()?
        ))
    };
    service.instances.iter().filter_map(note).take(INSTANCES_MAX).collect()
}

/// Describes an outage in which most agents do not respond.
fn outage(service: &ServiceStatus) -> Option<String> {
    let outage = service.outage.as_ref()?;
    let (silent, agents, since) = (outage.silent, outage.agents, ago(outage.since_ms));
    Some(format!(
        "{silent} of {agents} agents with instances do not answer (since {since}); their endpoints stay listed, and replacements wait"
    ))
}

/// Describes what pending instances wait for, grouped by reason.
pub(crate) fn wait_reasons(service: &ServiceStatus) -> Vec<String> {
    let mut reasons: Vec<(&String, Vec<String>)> = Vec::new();
    for instance in &service.instances {
        let Some(why) = &instance.pending_reason else { continue };
        let name = service.name_of(instance);
        match reasons.iter_mut().find(|(existing, _)| *existing == why) {
            Some((_, names)) => names.push(name),
            None => reasons.push((why, vec![name])),
        }
    }
    let lines = reasons.into_iter().map(|(why, names)| {
        let verb = if names.len() == 1 { "waits" } else { "wait" };
        let names = abbreviated_list(names.iter().map(String::as_str)).unwrap_or_default();
        format!("{names} {verb}: {}", plain(why))
    });
    let actions = service.pending.iter().filter(|action| action.index.is_none());
    let of_service = service_reason(service)
        .into_iter()
        .chain(actions.map(|action| &action.reason));
    let of_service = of_service.map(|why| format!("{} waits: {}", service.spec.id, plain(why)));
    of_service.chain(lines).collect()
}

/// The reason why a service as a whole waits.
fn service_reason(service: &ServiceStatus) -> Option<&String> {
    service.hold_reason.as_ref().or(service.no_agent_reason.as_ref())
}

/// The [reasons](wait_reasons), to append to a message.
pub(crate) fn appended_reasons(service: &ServiceStatus) -> String {
    wait_reasons(service).iter().flat_map(|why| ["; ", why]).collect()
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
pub(super) fn why(output: &OutputArgs, service: &ServiceStatus) -> Result<(), Failure> {
    let id = &service.spec.id;
    let waits = |instance: &Instance| instance.pending_reason.is_some() || instance.old_address.is_some();
    if output.output == Format::Table && service_reason(service).is_none() && !service.instances.iter().any(waits) {
        let notes = [
            vec![format!(
                "{} of {} instances of {id} are ready",
                service.ready, service.wanted
            )],
            outdated_secrets(service).into_iter().collect(),
            check_outputs(service),
            instance_notes(service, |instance| &instance.warning, ":"),
            instance_notes(service, |instance| &instance.refused_binds, ""),
        ];
        sentences(notes.concat())?;
        return Ok(());
    }
    let of_instances = service.instances.iter().flat_map(|instance| {
        let reasons = [&instance.pending_reason, &instance.old_address, &instance.refused_binds];
        reasons.map(|why| (service.name_of(instance), why.as_ref()))
    });
    let reasons = [(id.clone(), service_reason(service))].into_iter().chain(of_instances);
    let rows = reasons.filter_map(|(instance, why)| why.cloned().map(|why| WaitReasonRow { instance, why }));
    Ok(print(output.output, &rows.collect::<Vec<_>>())?)
}

/// The time since a Unix time in milliseconds, unless that is 0.
fn since(at_ms: u64) -> Option<Duration> {
    (at_ms > 0).then(|| unix_time::now().saturating_sub(Duration::from_millis(at_ms)))
}

/// Formats an age as `1m 30s ago`. `-o json` has this form in `last_end_ago`, so it must not change.
fn compact_ago(seconds: u64) -> String {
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

pub(super) fn ago(at_ms: u64) -> String {
    since(at_ms)
        .map(|age| format!("{} ago", format_duration(age)))
        .unwrap_or_default()
}

/// Warns if instances of one version run different images, which happens when a tag moves during a rollout.
fn images(service: &ServiceStatus) -> Vec<String> {
    let mut versions: BTreeMap<u64, BTreeMap<String, Vec<String>>> = BTreeMap::new();
    for instance in &service.instances {
        if let Some((image, version)) = instance.image.as_ref().zip(instance.version) {
            let short: String = image.chars().take("sha256:".len() + 12).collect();
            let images = versions.entry(version).or_default();
            images.entry(short).or_default().push(instance.index.to_string());
        }
    }
    let lines = { versions.into_iter() }.filter(|(_, images)| images.len() > 1);
    let lines = lines.map(|(version, images)| {
        let images = images
            .into_iter()
            .map(|(image, indices)| format!("{image} (instance {})", indices.join(", ")));
        let (images, id) = (images.collect::<Vec<_>>().join(", "), &service.spec.id);
        format!("version {version} runs from different images: {images}; `proffer service restart {id}` fixes that")
    });
    lines.collect()
}

/// Describes the sidecars of each instance.
fn sidecars(service: &ServiceStatus) -> Vec<String> {
    let instances = service
        .instances
        .iter()
        .filter(|instance| !instance.sidecars.is_empty());
    let lines = instances.map(|instance| {
        let states = instance
            .sidecars
            .iter()
            .map(|sidecar| format!("{} {}", sidecar.name, word(sidecar.state)));
        format!(
            "{} has sidecars: {}",
            service.name_of(instance),
            Vec::from_iter(states).join(", ")
        )
    });
    lines.collect()
}

/// Describes persistent volumes that no running instance uses.
fn volumes(service: &ServiceStatus) -> Vec<String> {
    let waiting = service
        .instances
        .iter()
        .filter(|instance| instance.state == State::Missing);
    let waiting = waiting.filter_map(|instance| Some(("has", instance.volumes.as_ref()?)));
    let retained = service.retained_volumes.iter().map(|location| ("has left", location));
    let lines = waiting
        .chain(retained)
        .filter(|(_, location)| !location.volumes.is_empty());
    let lines = lines.map(|(verb, location)| {
        let VolumeLocation {
            index,
            agent_id,
            host,
            volumes,
            ..
        } = location;
        format!(
            "{}.{index} {verb} its volumes {} on {host} ({agent_id})",
            service.spec.id,
            volumes.join(", ")
        )
    });
    lines.collect()
}

/// The name of a state in the API.
fn word(state: impl Serialize) -> String {
    json!(state).as_str().unwrap_or_default().to_owned()
}
