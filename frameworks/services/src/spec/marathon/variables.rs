//! The `MARATHON_APP_*` environment variables, which Marathon sets for every task and which converted applications may
//! rely on.

use std::collections::BTreeMap;

use super::super::ServiceSpec;
use super::application::{DraftSpec, escape_placeholders};
use super::ids;

/// A label gets no environment variable if the variable's name or value would have this many bytes or more.
const TEXT_BYTES_MAX: usize = 512;

const LABEL_PREFIX: &str = "MARATHON_APP_LABEL_";

/// Adds the variables, unless the application sets them itself.
pub(super) fn add(id: &str, draft: &mut DraftSpec) {
    let spec = &draft.spec;
    let mut variables = BTreeMap::from([
        (ids::APP_ID_VARIABLE.to_owned(), id.to_owned()),
        ("MARATHON_APP_VERSION".to_owned(), "{{version}}".to_owned()),
    ]);
    variables.extend(resource_variables(spec).map(|(name, amount)| (name.to_owned(), amount)));
    for (number, name) in &draft.numbered_ports {
        // Skip a number that is also the name of a port, because that port already defines `PORT_<number>`.
        if spec.ports.iter().all(|port| port.name != number.to_string()) {
            variables.insert(format!("PORT_{number}"), format!("{{{{port.{name}}}}}"));
        }
    }
    let mut names: BTreeMap<String, &str> = BTreeMap::new();
    let mut collisions = Vec::new();
    for (name, text) in &spec.labels {
        if name.len() >= TEXT_BYTES_MAX - LABEL_PREFIX.len() || text.len() >= TEXT_BYTES_MAX {
            continue;
        }
        let variable = variable_name(name);
        match names.get(&variable) {
            Some(other) => collisions.push((name.clone(), variable, (*other).to_owned())),
            None => {
                variables.insert(format!("{LABEL_PREFIX}{variable}"), escape_placeholders(text));
                names.insert(variable, name);
            }
        }
    }
    let all: Vec<_> = names.into_keys().collect();
    variables.insert("MARATHON_APP_LABELS".to_owned(), all.join(" "));
    for (name, variable, other) in collisions {
        let problem = format!("maps to {LABEL_PREFIX}{variable}, as `{other}` does");
        draft.add_unsupported(
            format!("labels.{name}"),
            &problem,
            "names that differ in letters and digits",
        );
    }
    for (name, value) in variables {
        draft.spec.env.entry(name).or_insert(value);
    }
}

/// The resource variables. As in Marathon, whole numbers get a decimal point, except for GPUs.
fn resource_variables(spec: &ServiceSpec) -> [(&'static str, String); 4] {
    [
        ("MARATHON_APP_RESOURCE_CPUS", format!("{:?}", spec.cpus)),
        ("MARATHON_APP_RESOURCE_MEM", format!("{:?}", spec.mem)),
        ("MARATHON_APP_RESOURCE_DISK", format!("{:?}", spec.disk.unwrap_or(0.0))),
        ("MARATHON_APP_RESOURCE_GPUS", spec.gpus.to_string()),
    ]
}

/// Updates the resource variables after a change, unless the user has overridden them.
pub(in super::super) fn update_resource_variables(before: &ServiceSpec, after: &mut ServiceSpec) {
    let new = resource_variables(after);
    for ((name, old), (_, new)) in resource_variables(before).into_iter().zip(new) {
        let was_generated = before.env.get(name) == Some(&old);
        if let Some(value) = after.env.get_mut(name).filter(|value| was_generated && **value == old) {
            *value = new;
        }
    }
}

/// Converts a label name to upper case, and replaces each run of characters other than letters, digits and `_` by one
/// `_`.
fn variable_name(label: &str) -> String {
    let mut name = String::with_capacity(label.len());
    let mut replaced = false;
    for character in label.chars() {
        let is_allowed = character.is_ascii_alphanumeric() || character == '_';
        if is_allowed {
            name.push(character.to_ascii_uppercase());
        } else if !replaced {
            name.push('_');
        }
        replaced = !is_allowed;
    }
    name
}
