//! The resource fields of a task: `cpus`, `mem`, `disk`, `limits`, `gpus` and `resources`.

use std::collections::BTreeMap;

use proffer_proto::v1::value::Scalar;
use serde::Serialize;

use crate::fields::FieldReader;
use crate::problems::Problems;
use crate::resources::{self, Limits, read_cpus, read_size};

/// The requests and limits of one task. Sizes are in MiB.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TaskResources {
    pub cpus: f64,
    pub mem: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<f64>,
    #[serde(skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    pub gpus: u32,
    /// The amounts of custom scalar resources.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, f64>,
}

impl TaskResources {
    /// Takes the resource fields from a specification.
    pub fn read(fields: &mut FieldReader, default_cpus: f64, default_mem: f64) -> Self {
        Self {
            cpus: fields.nested("cpus", read_cpus).unwrap_or(default_cpus),
            mem: fields.nested("mem", read_size).unwrap_or(default_mem),
            disk: fields.nested("disk", read_size),
            limits: fields.nested("limits", Limits::read).unwrap_or_default(),
            gpus: fields.optional("gpus", "a non-negative integer").unwrap_or(0),
            resources: fields.optional("resources", "a map of numbers").unwrap_or_default(),
        }
    }

    pub fn validate(&self) -> Problems {
        resources::validate(self.cpus, self.mem, self.disk, self.limits, self.gpus, &self.resources)
    }

    /// The name and amount of each resource that the task needs.
    pub fn scalars(&self) -> impl Iterator<Item = (&str, f64)> {
        let built_in = [
            ("cpus", self.cpus),
            ("mem", self.mem),
            ("disk", self.disk.unwrap_or(0.0)),
            ("gpus", self.gpus.into()),
        ];
        let custom = self.resources.iter().map(|(name, amount)| (name.as_str(), *amount));
        built_in.into_iter().chain(custom).filter(|(_, amount)| *amount > 0.0)
    }

    /// The requests as `cpus:1;mem:256`, followed by a range of `ports` ports. In a demand only its size matters.
    pub fn to_text(&self, ports: usize) -> String {
        let scalars = self.scalars().map(|(name, amount)| format!("{name}:{amount}"));
        let ports = (ports > 0).then(|| format!("ports:[1-{ports}]"));
        scalars.chain(ports).collect::<Vec<_>>().join(";")
    }

    /// The value of `TaskInfo.limits`.
    pub fn task_limits(&self) -> BTreeMap<String, Scalar> {
        let limits = self.limits.iter();
        limits
            .map(|(name, value)| (name.to_owned(), Scalar { value }))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn absent_and_zero_resources_are_not_requested() {
        let value = json!({"mem": "2GiB", "disk": 0, "gpus": 1, "resources": {"licenses": 0.5}, "limits": {"cpus": 2}});
        let mut fields = FieldReader::new(value).unwrap();
        let read = TaskResources::read(&mut fields, 0.5, 256.0);
        let read = fields.finish(read).unwrap();
        assert_eq!(read.validate(), Problems::default());
        assert_eq!(read.to_text(2), "cpus:0.5;mem:2048;gpus:1;licenses:0.5;ports:[1-2]");
        assert_eq!(read.task_limits(), [("cpus".to_owned(), Scalar { value: 2.0 })].into());
    }
}
