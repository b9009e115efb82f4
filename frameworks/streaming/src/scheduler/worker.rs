//! Builds the tasks that run a job's workers, and sends HTTP control requests to worker 0, which coordinates the
//! others.

use std::path::Path;
use std::time::Duration;

use proffer_http::client::{Answer, ClientError, Request};
use proffer_sdk::offers::{Placement, TaskShape};
use proffer_sdk::proto::secrets;
use proffer_sdk::proto::v1::{
    CommandInfo, Environment, Resource, TaskId, TaskInfo, Volume, command_info, environment, resource, value,
};
use proffer_sdk::task::kill_policy;
use proffer_sdk::{CREDENTIAL_VARIABLE, Context, Task};
use proffer_stream_engine::state::location::StoreLocation;
use proffer_task_spec::env::secret_of;
use proffer_task_spec::task_info;
use proffer_task_spec::volumes::VolumeSpec;
use serde::de::DeserializeOwned;

use super::Config;
use super::record::Worker;
use super::spec::JobSpec;
use super::worker_connection::{self, Access};
use super::worker_options::{WorkerOptions, same_path};
use crate::assignment::{ASSIGNMENT_VARIABLE, Assignment, Program, Savepoint, Tuning};
use crate::probes::{ProbeRequest, ProbeResponse};
use crate::report::{Status, Stop, StopRequest};
use crate::resume::FORMER_SCRIPT_VARIABLES;
use crate::worker_summary::DetailedStatus;

/// The grace period in a worker's kill policy. It applies to kills that do not come from this scheduler, such as those of a
/// drain, and is the time in which the job can stop with a savepoint.
const KILL_GRACE: Duration = Duration::from_secs(10);
/// The timeout of status and stop requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const SAVEPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of all probes of an update. Clients wait 30 s for the whole change.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Keeps ONNX Runtime, which runs the models of a job, from sending telemetry to its maker.
const NO_TELEMETRY_VARIABLE: &str = "ORT_DISABLE_TELEMETRY";

/// The command line of a worker. The standalone worker program needs no subcommand.
pub(super) fn command(program: &Path) -> Vec<String> {
    let mut command = vec![program.display().to_string()];
    if program.file_name().is_none_or(|name| name != "proffer-stream-worker") {
        command.push("stream-worker".to_owned());
    }
    command
}

/// The resources of one worker.
pub(super) fn shape(spec: &JobSpec, options: &WorkerOptions, role: &str) -> TaskShape {
    let shape = TaskShape::default().any_ports(1).role(spec.role_or(role));
    let resources = options.resources(spec);
    let scalars = resources.scalars();
    scalars.fold(shape, |shape, (name, amount)| shape.scalar(name, amount))
}

/// Builds the task of a worker.
pub(super) fn task(
    spec: &JobSpec,
    options: &WorkerOptions,
    config: &Config,
    assignment: &Assignment,
    task_id: &str,
) -> Task {
    // If this is empty, the task runs the image's default command.
    let argv = match spec.sql.is_some() {
        true => &config.worker,
        false => &spec.program,
    };
    let text = serde_json::to_string(assignment).expect("an assignment is serializable");
    let mut specified = spec.env.clone();
    specified
        .entry(NO_TELEMETRY_VARIABLE.to_owned())
        .or_insert_with(|| "1".to_owned());
    let variables = specified
        .into_iter()
        .filter(|(name, _)| name != ASSIGNMENT_VARIABLE)
        .map(|(name, value)| match secret_of(&value) {
            Some(secret) => task_info::secret_variable(&name, secrets::reference(secret)),
            None => task_info::plain_variable(&name, value),
        });
    let uris = spec.artifacts.iter().map(|artifact| command_info::Uri {
        value: artifact.uri.clone(),
        executable: Some(artifact.executable),
        extract: Some(!artifact.executable),
        // Cached on the agent, because every restart of the job fetches the artifact again.
        cache: Some(true),
        output_file: artifact.path.clone(),
        checksum: artifact.checksum.clone(),
    });
    let command = CommandInfo {
        environment: Some(Environment {
            variables: variables.chain([secret_variable(ASSIGNMENT_VARIABLE, &text)]).collect(),
        }),
        uris: uris.collect(),
        user: spec.user.clone(),
        ..task_info::exec_command(argv.clone())
    };
    let info = TaskInfo {
        name: format!("{}.{}", spec.name, assignment.index),
        task_id: task_id.into(),
        command: Some(command),
        kill_policy: Some(kill_policy(KILL_GRACE)),
        container: task_info::container_with(spec.image.as_deref(), volumes(spec, options, &assignment.store))
            .map(Box::new),
        limits: options.resources(spec).task_limits(),
        ..TaskInfo::default()
    };
    Task::from(info)
        .port("data")
        .label("streaming.job", &spec.name)
        .label("streaming.attempt", assignment.attempt.to_string())
}

/// The job's volumes, and the snapshot directory if an image would hide it.
fn volumes(spec: &JobSpec, options: &WorkerOptions, store: &str) -> Vec<Volume> {
    let mut volumes = options.all_volumes(spec);
    if spec.image.is_some()
        && let Ok(StoreLocation::Directory(store)) = store.parse()
    {
        let has_store = |volume: &VolumeSpec| store.starts_with(&volume.path) && *volume == same_path(&volume.path);
        if !volumes.iter().any(has_store) {
            volumes.push(same_path(&store.display().to_string()));
        }
    }
    task_info::host_mounts(&volumes)
}

/// Adds the workers' credential, unless the job sets that variable itself.
pub(super) fn with_credential(task: TaskInfo, spec: &JobSpec, credential: Option<&str>) -> TaskInfo {
    match credential.filter(|_| !spec.env.contains_key(CREDENTIAL_VARIABLE)) {
        Some(credential) => with_secret(task, CREDENTIAL_VARIABLE, credential),
        None => task,
    }
}

/// Adds the job's other scripts whose sinks need a cleanup.
pub(super) fn with_former_scripts(mut task: TaskInfo, scripts: &[Program]) -> TaskInfo {
    for (name, script) in FORMER_SCRIPT_VARIABLES.iter().zip(scripts) {
        task = with_secret(task, name, &serde_json::json!(script).to_string());
    }
    task
}

/// Adds a secret variable.
pub(super) fn with_secret(mut task: TaskInfo, name: &str, secret: &str) -> TaskInfo {
    let command = task.command.as_mut();
    if let Some(environment) = command.and_then(|command| command.environment.as_mut()) {
        environment.variables.push(secret_variable(name, secret));
    }
    task
}

/// A variable that masters and agents never show. It hides the workers' tokens, which control the job, from principals
/// that have only the `read` permission.
fn secret_variable(name: &str, value: &str) -> environment::Variable {
    task_info::secret_variable(name, secrets::of(value.as_bytes()))
}

/// Kills a task without a grace period.
pub(super) fn kill_now<M>(context: &mut Context<M>, task_id: &TaskId) {
    context.kill_with(task_id, Some(kill_policy(Duration::ZERO)));
}

/// Reconstructs the placement of a worker that a previous scheduler launched.
pub(super) fn place(spec: &JobSpec, options: &WorkerOptions, role: &str, worker: &Worker) -> Placement {
    let role = spec.role_or(role).to_owned();
    let resource_of = |name: &str, kind: value::Type| Resource {
        name: name.to_owned(),
        r#type: kind.into(),
        allocation_info: Some(resource::AllocationInfo {
            role: Some(role.clone()),
        }),
        ..Resource::default()
    };
    let scalar = |name: &str, value: f64| Resource {
        scalar: Some(value::Scalar { value }),
        ..resource_of(name, value::Type::Scalar)
    };
    let (begin, end) = (worker.port.into(), worker.port.into());
    let ports = Resource {
        ranges: Some(value::Ranges {
            range: vec![value::Range { begin, end }],
        }),
        ..resource_of("ports", value::Type::Ranges)
    };
    let resources = options.resources(spec);
    let scalars = resources.scalars().map(|(name, amount)| scalar(name, amount));
    Placement {
        offer_ids: Vec::new(),
        agent_id: worker.agent_id.as_str().into(),
        hostname: worker.host.clone(),
        resources: scalars.chain([ports]).collect(),
        ports: vec![worker.port],
    }
}

pub(super) fn tuning(spec: &JobSpec) -> Tuning {
    Tuning {
        // Peers must detect a lost worker before the scheduler does.
        silence_ms: (spec.silence_ms * 2 / 3).max(500),
        ..Tuning::default()
    }
}

/// A client of an attempt's worker 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerClient {
    /// `host:port`.
    pub address: String,
    /// The attempt's token.
    pub token: String,
}

/// A failed request to worker 0.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// There was no valid response.
    #[error("failed to reach worker 0 at {address}")]
    Silent {
        /// Its address.
        address: String,
        /// The cause.
        source: std::io::Error,
    },
    /// It rejected the request.
    #[error("worker 0 rejected the request: {0}")]
    Refused(String),
}

impl WorkerClient {
    /// Fetches the job's status.
    ///
    /// # Errors
    /// There is no response within a second.
    pub async fn status(&self) -> Result<Status, AskError> {
        Ok(self.detailed_status().await?.status)
    }

    pub(super) async fn detailed_status(&self) -> Result<DetailedStatus, AskError> {
        let request = || self.request("GET", "/v1/status").within(REQUEST_TIMEOUT);
        self.parse(&self.send(Access::Read, request).await?)
    }

    /// Requests a stop. The job's commit entry shows when it is complete.
    ///
    /// # Errors
    /// There is no response within a second, or the request is rejected.
    pub async fn stop(&self, mode: Stop) -> Result<(), AskError> {
        let request = || {
            self.request("POST", "/v1/stop")
                .json(&StopRequest { mode })
                .within(REQUEST_TIMEOUT)
        };
        self.send(Access::Change, request).await.map(drop)
    }

    /// Takes a savepoint, and waits for its commit.
    ///
    /// # Errors
    /// There is no response within a minute, or the request is rejected.
    pub async fn savepoint(&self) -> Result<Savepoint, AskError> {
        let request = || self.request("POST", "/v1/savepoint").within(SAVEPOINT_TIMEOUT);
        self.parse(&self.send(Access::Change, request).await?)
    }

    pub(super) async fn probe(&self, probe: &ProbeRequest) -> Result<ProbeResponse, AskError> {
        let request = self.request("POST", "/v1/probe").json(probe).within(PROBE_TIMEOUT);
        // The script may hold passwords, so it is never sent in plaintext.
        let response = worker_connection::over_tls(&self.token, request).await;
        let response = response.map_err(|error| self.no_response(error))?;
        if !response.status.is_success() {
            return Err(rejection_error(&response));
        }
        self.parse(&response)
    }

    fn request(&self, method: &str, path: &str) -> Request {
        Request::new(method, &self.address, path)
    }

    async fn send(&self, access: Access, request: impl Fn() -> Request) -> Result<Answer, AskError> {
        let response = worker_connection::send(&self.address, &self.token, access, request).await;
        let response = response.map_err(|error| self.no_response(error))?;
        match response.status.is_success() {
            true => Ok(response),
            false => Err(rejection_error(&response)),
        }
    }

    fn parse<T: DeserializeOwned>(&self, response: &Answer) -> Result<T, AskError> {
        response.json().map_err(|error| self.no_response(error))
    }

    fn no_response(&self, error: ClientError) -> AskError {
        AskError::Silent {
            address: self.address.clone(),
            source: error.into(),
        }
    }
}

fn rejection_error(response: &Answer) -> AskError {
    let value: serde_json::Value = response.json().unwrap_or_default();
    let text = value["error"].as_str().map(str::to_owned);
    AskError::Refused(text.unwrap_or_else(|| format!("status {}", response.status.as_u16())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::CommitEntry;
    use crate::scheduler::JobDefinition;

    #[test]
    fn only_a_pinned_image_may_come_from_the_cache() {
        let config = Config::new("127.0.0.1:5050".parse().unwrap());
        let assignment = Assignment {
            job: "a".to_owned(),
            attempt: 1,
            index: 0,
            peers: Vec::new(),
            token: String::new(),
            program: Program::Own,
            epoch_ms: 1_000,
            store: config.store.clone(),
            masters: String::new(),
            namespace: config.namespace(),
            begin: CommitEntry::default(),
            version: 1,
            tuning: Tuning::default(),
        };
        let placement = Placement {
            offer_ids: Vec::new(),
            agent_id: "agent".into(),
            hostname: "host".to_owned(),
            resources: Vec::new(),
            ports: Vec::new(),
        };
        let cached = |image: &str| {
            let job = JobDefinition::from_yaml(&format!("{{name: a, sql: x, image: '{image}'}}")).unwrap();
            let task = task(&job.spec, &job.options, &config, &assignment, "a.0").at(&placement);
            task.container.unwrap().mesos.unwrap().image.unwrap().cached
        };
        assert_eq!(cached("worker:latest"), Some(false));
        assert_eq!(cached(&format!("worker@sha256:{}", "0".repeat(64))), Some(true));
    }

    #[test]
    fn the_standalone_worker_needs_no_subcommand() {
        let command = |program| command(Path::new(program));
        assert_eq!(command("/usr/bin/proffer"), ["/usr/bin/proffer", "stream-worker"]);
        assert_eq!(command("/opt/proffer-stream-worker"), ["/opt/proffer-stream-worker"]);
    }

    #[test]
    fn workers_in_an_image_can_access_the_snapshot_store() {
        let paths = |text: &str, store: &str| {
            let job = JobDefinition::from_yaml(&format!("{{name: a, sql: x, {text}}}")).unwrap();
            let volumes = volumes(&job.spec, &job.options, store);
            volumes
                .into_iter()
                .map(|volume| volume.container_path)
                .collect::<Vec<_>>()
        };
        assert!(paths("workers: 1", "/srv/store").is_empty());
        assert_eq!(
            paths("image: a, volumes: [/data]", "/srv/store"),
            ["/data", "/srv/store"]
        );
        assert_eq!(paths("image: a, volumes: [/srv]", "/srv/store"), ["/srv"]);
        let read_only = "image: a, volumes: [{host: /srv, path: /srv}]";
        assert_eq!(paths(read_only, "/srv/store"), ["/srv", "/srv/store"]);
        assert!(paths("image: a", "s3://bucket/x").is_empty());
    }
}
