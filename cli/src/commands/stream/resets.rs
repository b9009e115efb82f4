//! The settings of a job that an update does not repeat. They return to their defaults, unless `--keep-flags` is given.

use std::collections::BTreeSet;

use proffer_streaming::scheduler::JobDefinition;
use serde_json::{Map, Value, json};

use crate::exit::Failure;

/// The fields that the scheduler keeps by itself, or that only the file can have.
const NEVER_RESET: [&str; 6] = ["name", "role", "user", "store", "sql", "program"];

/// The current values of those settings.
#[derive(Debug, Default)]
pub(super) struct Resets {
    fields: Map<String, Value>,
    variables: Map<String, Value>,
}

impl Resets {
    /// `status` is the job as the scheduler returns it. `stated` has the fields that the update's file and flags set.
    pub(super) fn of(status: &Value, update: &JobDefinition, stated: &BTreeSet<String>) -> Self {
        let object = |value: &Value| value.as_object().cloned().unwrap_or_default();
        let mut fields = object(&status["worker_options"]);
        for (name, value) in object(&status["spec"]) {
            match (fields.get_mut(&name), value) {
                // Both parts have `volumes`.
                (Some(Value::Array(maps)), Value::Array(paths)) => maps.extend(paths),
                (_, value) => drop(fields.insert(name, value)),
            }
        }

        let mut variables = object(&fields.remove("env").unwrap_or_default());
        variables.retain(|name, _| !update.spec.env.contains_key(name));
        let update = json!(update);
        fields.retain(|name, value| {
            update[name] != *value && !stated.contains(name) && !NEVER_RESET.contains(&name.as_str())
        });
        Self { fields, variables }
    }

    pub(super) fn names(&self) -> Vec<String> {
        let variables = self.variables.keys().map(|name| format!("env.{name}"));
        self.fields.keys().cloned().chain(variables).collect()
    }

    /// Returns the update with the current values.
    pub(super) fn keep(self, update: &JobDefinition) -> Result<JobDefinition, Failure> {
        let mut merged = json!(update);
        for (name, value) in self.fields {
            merged[name] = value;
        }
        for (name, value) in self.variables {
            merged["env"][name] = value;
        }
        JobDefinition::from_yaml(&merged.to_string()).map_err(Failure::rejected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_are_not_stated_are_reset_or_kept() {
        let volume = json!({"host": "/a", "path": "/b", "mode": "ro"});
        let spec = json!({"name": "j", "sql": "old", "workers": 4, "mem": 512.0, "env": {"A": "1", "B": "2"}, "volumes": ["/c"]});
        let status = json!({"spec": spec, "worker_options": {"gpus": 1, "volumes": [volume]}});
        let update = JobDefinition::from_yaml("{name: j, sql: new, workers: 1, env: {B: '3'}}").unwrap();

        let resets = Resets::of(&status, &update, &["workers".to_owned()].into());
        assert_eq!(
            BTreeSet::from_iter(resets.names()),
            ["env.A", "gpus", "mem", "volumes"].map(str::to_owned).into()
        );
        let kept =
            format!("{{name: j, sql: new, mem: 512, gpus: 1, env: {{A: '1', B: '3'}}, volumes: [{volume}, /c]}}");
        assert_eq!(resets.keep(&update).unwrap(), JobDefinition::from_yaml(&kept).unwrap());
    }
}
