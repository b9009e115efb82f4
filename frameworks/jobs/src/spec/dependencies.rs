//! The dependencies among steps, and their topological order.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::values::{check_count, check_unique};
use serde::Serialize;

use super::{STEPS_MAX, StepSpec};

/// The names of the steps that a step waits for.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Dependencies {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    after: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    after_failure: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    always_after: Vec<String>,
    /// The same steps by their positions, which [`sort`] fills in.
    #[serde(skip)]
    pub(crate) resolved: Vec<(Condition, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// All of these steps succeeded.
    Success,
    /// At least one of these steps failed.
    Failure,
    Always,
}

impl Dependencies {
    pub(super) fn read(fields: &mut FieldReader) -> Self {
        let mut names = |field| {
            let names = fields.strings(field, "the name of a step, or a list of them");
            fields.reject(check_count(field, names.len(), STEPS_MAX));
            names
        };
        Self {
            after: names("after"),
            after_failure: names("after_failure"),
            always_after: names("always_after"),
            resolved: Vec::new(),
        }
    }

    /// Adds a step to `after`, unless a field names it already.
    pub(super) fn require(&mut self, step: &str) {
        if self.iter().all(|(.., name)| name != step) {
            self.after.push(step.to_owned());
        }
    }

    /// Each dependency with its field.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, Condition, &str)> {
        let fields = [
            ("after", Condition::Success, &self.after),
            ("after_failure", Condition::Failure, &self.after_failure),
            ("always_after", Condition::Always, &self.always_after),
        ];
        let fields = fields.into_iter();
        fields.flat_map(|(field, condition, names)| names.iter().map(move |name| (field, condition, name.as_str())))
    }
}

/// Orders the steps so that each follows its dependencies. Steps that are already in such an order keep it.
pub(super) fn sort(mut remaining: Vec<StepSpec>) -> Result<Vec<StepSpec>, Rejection> {
    check_names(&remaining).into_result()?;
    let mut sorted: Vec<StepSpec> = Vec::new();
    while !remaining.is_empty() {
        let resolve = |(index, step): (usize, &StepSpec)| {
            let resolved = step
                .dependencies
                .iter()
                .map(|(_, condition, name)| Some((condition, position(&sorted, name)?)));
            Some((index, resolved.collect::<Option<Vec<_>>>()?))
        };
        let (index, resolved) = remaining
            .iter()
            .enumerate()
            .find_map(resolve)
            .ok_or_else(|| cycle(&remaining))?;
        let mut step = remaining.remove(index);
        step.dependencies.resolved = resolved;
        sorted.push(step);
    }
    Ok(sorted)
}

fn position(steps: &[StepSpec], name: &str) -> Option<usize> {
    steps.iter().position(|step| step.name == name)
}

fn check_names(steps: &[StepSpec]) -> Problems {
    let mut problems = Problems::default();
    let mut seen = BTreeSet::new();
    problems.push_each("steps", steps, |step| {
        check_unique(&mut seen, "name", &step.name, "a unique name for each step")?;
        let mut inputs = BTreeSet::new();
        for name in &step.inputs {
            if position(steps, name).is_none_or(|input| steps[input].outputs.is_empty()) {
                let accepted = "the names of steps of this job that have `outputs`";
                return Err(Rejection::new("inputs", format!("has {name:?}"), accepted));
            }
            check_unique(&mut inputs, "inputs", name, "each step once")?;
        }
        let mut named = BTreeSet::new();
        for (field, _, name) in step.dependencies.iter() {
            if position(steps, name).is_none() {
                return Err(Rejection::new(
                    field,
                    format!("has {name:?}"),
                    "the names of steps of this job",
                ));
            }
            check_unique(&mut named, field, name, "one dependency on each step")?;
        }
        Ok(())
    });
    problems
}

/// Names a cycle among steps of which each waits for another.
fn cycle(blocked: &[StepSpec]) -> Rejection {
    let mut path = Vec::new();
    let mut current = 0;
    while !path.contains(&current) {
        path.push(current);
        let next = blocked[current]
            .dependencies
            .iter()
            .find_map(|(.., name)| position(blocked, name));
        current = next.expect("a blocked step waits for a blocked step");
    }
    let members = path.into_iter().skip_while(|step| *step != current).chain([current]);
    let names: Vec<&str> = members.map(|step| blocked[step].name.as_str()).collect();
    Rejection::new(
        "steps",
        format!("has the cycle {}", names.join(" after ")),
        "dependencies without a cycle",
    )
}
