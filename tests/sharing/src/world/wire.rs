//! The protocol messages that describe jobs.

use std::time::Duration;

use proffer_proto::demand::{self, RequestOptions};
use proffer_proto::v1;

use crate::scenario::{FrameworkKind, Job, NOTICE_MS};

const AGENT_MEMORY: u32 = 1 << 20;

fn scalar(name: &str, amount: u32, role: Option<&str>) -> v1::Resource {
    v1::Resource {
        name: name.to_owned(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value: amount.into() }),
        allocation_info: role.map(|role| v1::resource::AllocationInfo {
            role: Some(role.to_owned()),
        }),
        ..v1::Resource::default()
    }
}

pub(super) fn agent_resources(cpus: u32, memory: Option<u32>) -> Vec<v1::Resource> {
    vec![
        scalar("cpus", cpus, None),
        scalar("mem", memory.unwrap_or(AGENT_MEMORY), None),
    ]
}

fn task_resources(job: &Job) -> Vec<v1::Resource> {
    let role = Some(job.role.as_str());
    vec![scalar("cpus", job.cpus, role), scalar("mem", job.memory, role)]
}

/// The part of an offer that is still unused.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unused {
    cpus: u32,
    memory: u32,
}

impl Unused {
    pub(super) fn of(offer: &v1::Offer) -> Self {
        let amount = |name: &str| {
            let named = offer.resources.iter().filter(|resource| resource.name == name);
            named.filter_map(|resource| Some(resource.scalar?.value)).sum::<f64>() as u32
        };
        Unused {
            cpus: amount("cpus"),
            memory: amount("mem"),
        }
    }

    /// The number of the job's members that fit.
    pub(super) fn slots(self, job: &Job) -> u32 {
        (self.cpus / job.cpus).min(self.memory / job.memory)
    }

    pub(super) fn take(&mut self, job: &Job) {
        self.cpus -= job.cpus;
        self.memory -= job.memory;
    }
}

/// The name in the dedicated offers for a job, if it gets any.
pub(super) fn request_id(index: usize, job: &Job) -> Option<String> {
    let has_ids = job.framework == FrameworkKind::Batch || job.framework.is_long_running();
    has_ids.then(|| {
        job.array
            .map_or_else(|| format!("j{index}"), |array| format!("a{array}"))
    })
}

pub(super) fn request(index: usize, job: &Job) -> v1::Request {
    let mut request = v1::Request {
        agent_id: None,
        resources: task_resources(job),
        count: Some(job.members),
    };
    let mut options = RequestOptions::default();
    options.id = request_id(index, job).filter(|_| job.framework != FrameworkKind::Instances);
    options.workload = workload(index, job);
    if options.id.is_some() {
        options.time_limit = job.limit_ms.map(Duration::from_millis);
        options.gang = job.members > 1;
    }
    options.write(&mut request);
    request
}

fn workload(index: usize, job: &Job) -> Option<String> {
    request_id(index, job).filter(|_| job.framework.declares_workloads())
}

pub(super) fn workload_declaration(index: usize, job: &Job) -> v1::Request {
    let mut request = request(index, job);
    let mut options = RequestOptions::default();
    options.workload = workload(index, job);
    options.workload_size = Some(job.members);
    options.write(&mut request);
    request
}

pub(super) fn task_id(job: usize, attempt: u32, member: u32) -> v1::TaskId {
    format!("{job}-{attempt}-{member}").into()
}

/// Returns the job and the attempt of a task.
pub(super) fn parse_task_id(id: &v1::TaskId) -> (usize, u32) {
    let mut parts = id.value.split('-').map(|part| part.parse().expect("a number"));
    let mut next = || -> u32 { parts.next().expect("three parts") };
    (next() as usize, next())
}

pub(super) fn task(index: usize, job: &Job, task_id: v1::TaskId, agent_id: v1::AgentId) -> v1::TaskInfo {
    let is_elastic = job.framework == FrameworkKind::Pool;
    let labels = [
        (
            demand::REQUEST,
            request_id(index, job).filter(|_| job.framework != FrameworkKind::Instances),
        ),
        (demand::WORKLOAD, workload(index, job)),
        (
            demand::LONG_RUNNING,
            job.framework.is_long_running().then(|| "true".to_owned()),
        ),
        (demand::ELASTIC, is_elastic.then(|| NOTICE_MS.to_string())),
    ];
    let labels = labels.into_iter().filter(|(_, value)| value.is_some());
    let labels = labels.map(|(key, value)| v1::Label {
        key: key.to_owned(),
        value,
    });
    v1::TaskInfo {
        name: task_id.value.clone(),
        task_id,
        agent_id,
        resources: task_resources(job),
        command: Some(v1::CommandInfo {
            value: Some("work".to_owned()),
            ..v1::CommandInfo::default()
        }),
        labels: Some(v1::Labels {
            labels: labels.collect(),
        }),
        max_completion_time: job.limit_ms.map(duration),
        ..v1::TaskInfo::default()
    }
}

pub(super) fn duration(milliseconds: u64) -> v1::DurationInfo {
    v1::DurationInfo {
        nanoseconds: (milliseconds as i64).saturating_mul(1_000_000),
    }
}
