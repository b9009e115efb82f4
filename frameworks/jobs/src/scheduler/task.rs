//! Construction of the `TaskInfo` for an attempt, which is one launch of a job's task.

use proffer_proto::demand::LONG_RUNNING;
use proffer_proto::results::{Declaration, INPUTS_URI};
use proffer_proto::secrets;
use proffer_proto::v1::command_info::Uri;
use proffer_proto::v1::{CommandInfo, Environment, Labels, TaskInfo};
use proffer_sdk::{Task, upload};
use proffer_task_spec::files::FileSpec;
use proffer_task_spec::secret_text;
use proffer_task_spec::task_info::{
    command, container_with, file_mode_labels, kill_policy, mounts, plain_variable, secret_variable, uris,
};
use proffer_units::format_timestamp;

use super::results::group_of;
use crate::outputs::ledger::LEASE;
use crate::run::Run;
use crate::spec::references::{Values, fill, find};

/// A task's place in its gang, whose tasks start together.
pub(super) struct Membership<'a> {
    /// The addresses of all members, by rank.
    pub(super) peers: &'a str,
    /// The position among the members on the same host.
    pub(super) local_rank: usize,
    pub(super) local_size: usize,
}

/// Builds the active attempt of a task. Unless it `keeps_results`, its logs get no lease.
pub(super) fn build(
    run: &Run,
    step: usize,
    index: u32,
    gang: Option<&Membership<'_>>,
    values: &Values,
    keeps_results: bool,
) -> Task {
    let (spec, task) = (&run.spec.steps[step], &run.spec.steps[step].task);
    let filled = |text: &str| fill(text, values);
    let results = Declaration::new(spec.outputs.clone(), group_of(run), LEASE);
    let mut labels: Vec<_> = file_mode_labels(&task.files).collect();
    if keeps_results {
        labels.extend(results.labels());
    }
    let inputs = (!spec.inputs.is_empty()).then(|| Uri {
        value: INPUTS_URI.to_owned(),
        ..Uri::default()
    });
    // `true` lets the agent cache the upload for other tasks.
    let upload = run.spec.upload.iter().map(|checksum| upload::artifact(checksum, true));
    let content = |file: &FileSpec| match task.secret_content(file) {
        Some(text) => text.to_secret(filled),
        None => secrets::of(filled(&file.content).as_bytes()),
    };
    let mut info = TaskInfo {
        name: run.spec.name.clone(),
        task_id: run.task_id(step, index).into(),
        command: Some(CommandInfo {
            environment: Some(environment(run, step, index, gang, values)),
            uris: upload.chain(uris(&task.artifacts)).chain(inputs).collect(),
            user: task.user.clone(),
            ..command(&task.run, filled)
        }),
        container: container_with(task.image.as_deref(), mounts(&task.volumes, &task.files, content)).map(Box::new),
        kill_policy: Some(kill_policy(task.kill_grace_seconds)),
        labels: Some(Labels { labels }),
        limits: task.resources.task_limits(),
        ..TaskInfo::default()
    };
    task.container.apply(&mut info);
    let mut built = Task::from(info).label("job", run.id()).label("step", &spec.name);
    if !spec.latency_sensitive {
        built = built.batch_priority();
    }
    if !spec.at_most_once {
        built = built.preemptible();
    }
    // A member has a port, and so would look like a service to the master.
    if gang.is_some() {
        built = built.label(LONG_RUNNING, "false");
    }
    match spec.time_limit() {
        Some(limit) => built.max_completion_time(limit),
        None => built,
    }
}

fn environment(run: &Run, step: usize, index: u32, gang: Option<&Membership<'_>>, values: &Values) -> Environment {
    let spec = &run.spec.steps[step];
    let specified = spec.task.env.iter().map(|(name, value)| {
        if let Some(secret) = secret_text::whole(value) {
            secret_variable(name, secrets::reference(secret))
        } else if let Some(text) = spec.task.secret_text(value) {
            secret_variable(name, text.to_secret(|text| fill(text, values)))
        } else if find(value).any(|reference| reference.is_generated) {
            secret_variable(name, secrets::of(fill(value, values).as_bytes()))
        } else {
            plain_variable(name, fill(value, values))
        }
    });
    let standard = [
        ("JOB_NAME", Some(run.spec.name.clone())),
        ("JOB_RUN", Some(run.record.number.to_string())),
        ("JOB_STEP", Some(spec.name.clone())),
        ("JOB_INDEX", Some(index.to_string())),
        (
            "JOB_ITEM",
            spec.array
                .as_ref()
                .and_then(|array| array.item(index))
                .map(str::to_owned),
        ),
        (
            "JOB_ATTEMPT",
            Some((run.steps[step].active[&index].used.retries + 1).to_string()),
        ),
        (
            "JOB_SCHEDULED_TIME",
            run.record.scheduled_ms.map(|time| format_timestamp(time / 1000)),
        ),
        ("JOB_SIZE", spec.gang.map(|size| size.to_string())),
        ("JOB_PEERS", gang.map(|gang| gang.peers.to_owned())),
        ("JOB_LOCAL_RANK", gang.map(|gang| gang.local_rank.to_string())),
        ("JOB_LOCAL_SIZE", gang.map(|gang| gang.local_size.to_string())),
        ("JOB_CPUS", Some(spec.task.resources.cpus.to_string())),
    ];
    let standard = standard
        .into_iter()
        .filter(|(name, _)| !spec.task.env.contains_key(*name))
        .filter_map(|(name, value)| Some(plain_variable(name, value?)));
    Environment {
        variables: specified.chain(standard).collect(),
    }
}
