//! Fields that apply to several steps: defaults at the top level of a job with `steps`, and the flags of commands.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_task_spec::values::check_count;
use serde_json::{Map, Value};

use super::{BYTES_MAX, STEPS_MAX, too_large};

type Fields = Map<String, Value>;

/// The fields of a step that can have a default.
const SHARED: [&str; 26] = [
    "image",
    "image_pull_secret",
    "capabilities",
    "rlimits",
    "inline_secrets",
    "cpus",
    "mem",
    "disk",
    "gpus",
    "resources",
    "limits",
    "env",
    "artifacts",
    "files",
    "volumes",
    "constraints",
    "user",
    "kill_grace_seconds",
    "retries",
    "retry_on",
    "retry_delay",
    "retry_delay_max",
    "time_limit",
    "at_most_once",
    "revocable",
    "latency_sensitive",
];

/// The other fields of a step.
const UNSHARED: [&str; 9] = [
    "command",
    "argv",
    "arguments",
    "array",
    "parallel",
    "max_failures",
    "gang",
    "outputs",
    "inputs",
];

/// The steps of a job; the job itself if it has no `steps`.
pub fn steps_mut(job: &mut Fields) -> Vec<&mut Fields> {
    if !job.contains_key("steps") {
        return vec![job];
    }
    let steps = job.get_mut("steps").and_then(Value::as_array_mut);
    steps.into_iter().flatten().filter_map(Value::as_object_mut).collect()
}

/// Moves the defaults of a job with `steps` into each step that lacks the field. `env` is merged by variable.
///
/// # Errors
/// A field at the top level belongs in one step, or the copies are too large.
pub fn apply_defaults(job: &mut Fields) -> Result<(), Rejection> {
    let Some(count) = job.get("steps").and_then(Value::as_array).map(Vec::len) else {
        return Ok(());
    };
    check_count("steps", count, STEPS_MAX)?;
    if let Some(field) = UNSHARED.into_iter().find(|field| job.contains_key(*field)) {
        let problem = "is set for a job with `steps`";
        return Err(Rejection::new(field, problem, "this field in one of the steps"));
    }
    let defaults = SHARED.into_iter().filter_map(|field| Some((field, job.remove(field)?)));
    let mut copied_bytes = 0;
    for (field, default) in Vec::from_iter(defaults) {
        let steps = steps_mut(job).into_iter();
        let copies = steps.filter(|step| field == "env" || !step.contains_key(field)).count();
        copied_bytes += default.to_string().len() * copies;
        if copied_bytes > BYTES_MAX {
            return Err(too_large("is too large to be copied into each step").within(field));
        }
        for step in steps_mut(job) {
            if field == "image_pull_secret" && !step.contains_key("image") {
                continue;
            }
            match (step.entry(field).or_insert_with(|| default.clone()), &default) {
                (Value::Object(own), Value::Object(shared)) if field == "env" => {
                    for (name, value) in shared {
                        own.entry(name).or_insert_with(|| value.clone());
                    }
                }
                (Value::Object(_), _) if field == "env" => {
                    return Err(Rejection::new("env", "is not a map", "a map of strings"));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Sets fields in a job. Those that can have a default are set in every step.
///
/// # Errors
/// As for [`apply_defaults`].
pub fn override_job(job: &mut Fields, fields: Fields) -> Result<(), Rejection> {
    apply_defaults(job)?;
    let (shared, others): (Fields, Fields) = fields
        .into_iter()
        .partition(|(field, _)| SHARED.contains(&field.as_str()));
    for step in steps_mut(job) {
        override_step(step, &shared);
    }
    override_step(job, &others);
    Ok(())
}

/// Sets fields in a step. Variables are merged by name, and volumes by path.
pub(super) fn override_step(step: &mut Fields, fields: &Fields) {
    if has_command(fields) {
        step.retain(|field, _| !is_command(field));
    }
    for (field, value) in fields {
        match (field.as_str(), step.get_mut(field), value) {
            ("env", Some(Value::Object(old)), Value::Object(new)) => old.extend(new.clone()),
            ("volumes", Some(Value::Array(old)), Value::Array(new)) => {
                let paths = BTreeSet::from_iter(new.iter().map(|volume| volume["path"].to_string()));
                old.retain(|volume| !paths.contains(&volume["path"].to_string()));
                old.extend(new.clone());
            }
            _ => drop(step.insert(field.clone(), value.clone())),
        }
    }
}

pub(super) fn has_command(fields: &Fields) -> bool {
    fields.keys().any(|field| is_command(field))
}

fn is_command(field: &str) -> bool {
    matches!(field, "command" | "argv" | "arguments")
}
