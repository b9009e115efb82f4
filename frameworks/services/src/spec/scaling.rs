//! The number of instances: the `instances` and `autoscale` fields.

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::fields::{FieldReader, describe_value};
use super::problems::Problems;
use super::values::check_range;
use super::{INSTANCES_MAX, PortSpec, Probe, ServiceSpec};

/// The value of `instances` for one instance on every matching agent.
pub const PER_AGENT: &str = "per-agent";

/// The bounds and the target of automatic scaling.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    #[serde(flatten)]
    pub target: AutoscaleTarget,
    /// The time for which the load must stay low before instances are removed.
    pub scale_down_after_seconds: f64,
}

/// The mean load per instance that automatic scaling aims for.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AutoscaleTarget {
    /// CPU use, as a fraction of the request.
    Cpu(f64),
    Metric(MetricTarget),
}

/// A number that each instance reports over HTTP, and its target.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MetricTarget {
    /// The name of a port.
    pub port: String,
    pub path: String,
    pub target: f64,
}

/// Reads `instances`. Returns `None` for [`PER_AGENT`].
pub(super) fn read_instances(value: Value) -> Result<Option<u32>, Rejection> {
    if value == PER_AGENT {
        return Ok(None);
    }
    let count = value.as_u64().and_then(|count| u32::try_from(count).ok());
    let accepted = "a non-negative integer, or `per-agent`";
    count
        .map(Some)
        .ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), accepted))
}

impl Autoscale {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let accepted = "either `cpu` or `metric`";
        match (fields.has("cpu"), fields.has("metric")) {
            (false, false) => fields.reject(Rejection::new("cpu", "is missing", accepted)),
            (true, true) => fields.reject(Rejection::new("metric", "cannot be combined with `cpu`", accepted)),
            _ => {}
        }
        let (min, max) = (
            fields.required("min", "a positive integer"),
            fields.required("max", "a positive integer"),
        );
        let cpu = fields.optional("cpu", "a fraction of `cpus`, such as 0.7");
        let metric = fields.nested("metric", MetricTarget::read);
        let autoscale = Self {
            min,
            max,
            target: metric.map_or(AutoscaleTarget::Cpu(cpu.unwrap_or_default()), AutoscaleTarget::Metric),
            scale_down_after_seconds: fields.seconds("scale_down_after_seconds", 300.0),
        };
        fields.finish(autoscale)
    }

    fn validate(&self, ports: &[PortSpec]) -> Problems {
        let mut problems = Problems::from(check_range("min", self.min.into(), 1.0, INSTANCES_MAX.into()));
        if self.max < self.min {
            problems.push(Rejection::new("max", format!("is {}", self.max), "at least `min`"));
        } else {
            problems.push(check_range("max", self.max.into(), 1.0, INSTANCES_MAX.into()));
        }
        match &self.target {
            AutoscaleTarget::Cpu(fraction) => problems.push(check_range("cpu", *fraction, 0.01, 10.0)),
            AutoscaleTarget::Metric(metric) => problems.push(metric.validate(ports)),
        }
        let delay = self.scale_down_after_seconds;
        problems.push(check_range("scale_down_after_seconds", delay, 0.0, 86_400.0));
        problems
    }
}

impl MetricTarget {
    fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let metric = Self {
            port: fields.required("port", "the name of a port"),
            path: fields.optional("path", "a path").unwrap_or_else(|| "/".to_owned()),
            target: fields.required("target", "a number above 0"),
        };
        fields.finish(metric)
    }

    fn validate(&self, ports: &[PortSpec]) -> Problems {
        let request = Probe::Http {
            port: self.port.clone(),
            path: self.path.clone(),
        };
        let mut problems = Problems::from(request.validate(ports));
        for problem in &mut problems.0 {
            problem.field = problem.field.replacen("http.", "", 1);
        }
        problems.push(check_range("target", self.target, 0.001, 1e15));
        problems.within("metric")
    }
}

impl ServiceSpec {
    pub(super) fn validate_scaling(&self) -> Problems {
        let mut problems = Problems::default();
        if self.instances > INSTANCES_MAX {
            let accepted = format!("0 to {INSTANCES_MAX}");
            problems.push(Rejection::new("instances", format!("is {}", self.instances), accepted));
        }
        if let Some(autoscale) = &self.autoscale {
            problems.push(autoscale.validate(&self.ports).within("autoscale"));
        }
        let modes = [
            ("`instances: per-agent`", "instances", self.per_agent),
            ("`members`", "members", self.members.is_some()),
            ("`autoscale`", "autoscale", self.autoscale.is_some()),
        ];
        let mut used = modes.into_iter().filter(|(_, _, is_used)| *is_used);
        if let (Some((first, ..)), Some((_, field, _))) = (used.next(), used.next()) {
            let accepted = "only one of `instances: per-agent`, `members` and `autoscale`";
            let problem = format!("cannot be combined with {first}");
            problems.push(Rejection::new(field, problem, accepted));
        }
        problems
    }
}
