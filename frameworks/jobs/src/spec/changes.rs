//! The changes that a retry makes to the specification of a run. Steps, indices and items keep their meaning.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use serde_json::{Map, Value, json};

use super::overrides::{apply_defaults, has_command, override_step, steps_mut};
use super::{BYTES_MAX, JobSpec, ONLY_STEP, mark_inline_secrets, too_large};
use crate::selection::RetryOptions;

impl JobSpec {
    /// Returns the specification for a retry that starts at the steps with these positions. `has_results` returns true
    /// for a step that keeps tasks that have succeeded.
    pub(crate) fn changed(
        &self,
        options: &RetryOptions,
        first_steps: &[usize],
        has_results: impl Fn(usize) -> bool,
    ) -> Result<Self, Rejection> {
        let names = Vec::from_iter(first_steps.iter().map(|step| self.steps[*step].name.as_str()));
        if names.len() > 1 && has_command(&options.fields) {
            let accepted = format!("with a new command, one of {}", names.join(", "));
            return Err(Rejection::new("step", "is missing", accepted));
        }
        if json!(options.fields).to_string().len() * names.len() > BYTES_MAX {
            return Err(too_large("is too large").within("fields"));
        }
        let mut job = match &options.job {
            Some(job) => self.complete(job.clone())?,
            None => self.to_file(),
        };
        if let Some(checksum) = &options.upload {
            job.insert("upload".to_owned(), json!(checksum));
        }
        let mut fields = options.fields.clone();
        mark_inline_secrets(&mut fields);
        job.extend(fields.remove_entry("priority"));
        for (name, step) in named_steps(&mut job) {
            if names.contains(&name.as_str()) {
                override_step(step, &fields);
            }
        }
        let changed = Self {
            name: self.name.clone(),
            role: self.role.clone(),
            schedule: self.schedule.clone(),
            ..Self::from_stored(job.into())?
        };
        self.check_same_tasks(&changed, has_results)?;
        Ok(changed)
    }

    /// Adds to a new specification the fields that identify the run's tasks and files, unless it has them.
    fn complete(&self, mut job: Map<String, Value>) -> Result<Map<String, Value>, Rejection> {
        apply_defaults(&mut job)?;
        mark_inline_secrets(&mut job);
        job.insert("name".to_owned(), json!(self.name));
        if let Some(checksum) = &self.upload {
            job.entry("upload").or_insert(json!(checksum));
        }
        if let Some(seconds) = self.keep_results {
            job.entry("keep_results").or_insert(json!(seconds));
        }
        let mut seen = BTreeSet::new();
        for (name, step) in named_steps(&mut job) {
            let Some(old) = self.steps.iter().find(|old| old.name == name) else {
                continue;
            };
            // Each repetition would get a copy of the array before the specification is validated.
            if !seen.insert(&old.name) {
                return Err(Rejection::new("steps", format!("has {name} twice"), "unique names"));
            }
            // The users of an image are not those of the host.
            let has_same_users = old.task.image.is_some() == step.contains_key("image");
            let user = old.task.user.as_ref().filter(|_| has_same_users);
            let kept = [
                ("array", json!(old.array)),
                ("gang", json!(old.gang)),
                ("outputs", json!(old.outputs)),
                ("user", json!(user)),
            ];
            for (field, value) in kept.into_iter().filter(|(_, value)| !value.is_null()) {
                step.entry(field).or_insert(value);
            }
        }
        Ok(job)
    }

    fn check_same_tasks(&self, changed: &Self, has_results: impl Fn(usize) -> bool) -> Result<(), Rejection> {
        let accepted = "the same as in the run; to change it, submit the job again";
        let names = |spec: &Self| Vec::from_iter(spec.steps.iter().map(|step| step.name.as_str())).join(", ");
        if names(self) != names(changed) {
            let problem = format!("has {} in place of {}", names(changed), names(self));
            return Err(Rejection::new("steps", problem, accepted));
        }
        for (step, (old, new)) in self.steps.iter().zip(&changed.steps).enumerate() {
            let differences = [
                ("array", old.array != new.array),
                ("gang", old.gang != new.gang),
                ("inputs", old.inputs != new.inputs),
                ("after", old.dependencies.resolved != new.dependencies.resolved),
                ("outputs", old.outputs != new.outputs && has_results(step)),
            ];
            if let Some((field, _)) = differences.into_iter().find(|(_, differs)| *differs) {
                return Err(Rejection::new(
                    field,
                    format!("of the step {} has changed", old.name),
                    accepted,
                ));
            }
        }
        Ok(())
    }
}

fn named_steps(job: &mut Map<String, Value>) -> impl Iterator<Item = (String, &mut Map<String, Value>)> {
    let has_steps = job.contains_key("steps");
    steps_mut(job).into_iter().map(move |step| {
        let name = step.get("name").and_then(Value::as_str).filter(|_| has_steps);
        (name.unwrap_or(ONLY_STEP).to_owned(), step)
    })
}
