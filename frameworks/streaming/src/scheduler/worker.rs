//! The tasks of a job's workers, and how worker 0 is asked.

use std::path::Path;
use std::time::Duration;

use proffer_http::client::{Answer, ClientError, Request};
use proffer_sdk::offers::{Placement, TaskShape};
use proffer_sdk::proto::secrets;
use proffer_sdk::proto::v1::{
    CommandInfo, DurationInfo, Environment, KillPolicy, Resource, TaskInfo, Volume, command_info, container_info,
    environment, resource, value, volume,
};
use proffer_sdk::{CREDENTIAL_VARIABLE, Task};
use proffer_stream_engine::state::location::StoreLocation;
use serde::de::DeserializeOwned;

use super::Config;
use super::record::Worker;
use super::spec::JobSpec;
use crate::assignment::{ASSIGNMENT_VARIABLE, Assignment, Savepoint, Tuning};
use crate::report::{Status, Stop, StopRequest};

/// How long a worker may take to end when somebody else kills its task.
const KILL_GRACE: Duration = Duration::from_secs(5);
/// How long worker 0 may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a savepoint may take.
const SAVEPOINT_TIMEOUT: Duration = Duration::from_secs(60);

/// What starts a worker: the smaller program is nothing else, and needs no name of a command.
pub(super) fn command(program: &Path) -> Vec<String> {
    let mut command = vec![program.display().to_string()];
    if program.file_name().is_none_or(|name| name != "proffer-stream-worker") {
        command.push("stream-worker".to_owned());
    }
    command
}

/// What a worker needs of an agent.
pub(super) fn shape(spec: &JobSpec, role: &str) -> TaskShape {
    let role = spec.role_or(role);
    TaskShape::default()
        .cpus(spec.cpus)
        .mem(spec.mem)
        .any_ports(1)
        .role(role)
}

/// The task of a worker at its place.
pub(super) fn task(
    spec: &JobSpec,
    config: &Config,
    assignment: &Assignment,
    task_id: &str,
    place: &Placement,
) -> TaskInfo {
    // An image may have a command of its own.
    let words = match spec.sql.is_some() {
        true => &config.worker,
        false => &spec.program,
    };
    let text = serde_json::to_string(assignment).expect("it has only text and numbers in it");
    let own = spec.env.clone().into_iter();
    let variables = own
        .filter(|(name, _)| name != ASSIGNMENT_VARIABLE)
        .map(|(name, value)| environment::Variable {
            name,
            value: Some(value),
            ..Default::default()
        });
    let uris = spec.artifacts.iter().map(|artifact| command_info::Uri {
        value: artifact.uri.clone(),
        executable: Some(artifact.executable),
        extract: Some(!artifact.executable),
        // The next attempt needs it again, and soon.
        cache: Some(true),
        output_file: artifact.path.clone(),
        checksum: artifact.checksum.clone(),
    });
    let command = CommandInfo {
        shell: Some(false),
        value: words.first().cloned(),
        arguments: words.clone(),
        environment: Some(Environment {
            variables: variables.chain([secret_variable(ASSIGNMENT_VARIABLE, &text)]).collect(),
        }),
        uris: uris.collect(),
        user: spec.user.clone(),
    };
    let info = TaskInfo {
        name: format!("{}.{}", spec.name, assignment.index),
        task_id: task_id.into(),
        command: Some(command),
        kill_policy: Some(grace(KILL_GRACE)),
        ..TaskInfo::default()
    };
    let mut task = Task::from(info);
    if let Some(image) = &spec.image {
        task = task.image(image);
    }
    let mut info = task
        .port("data")
        .label("streaming.job", &spec.name)
        .label("streaming.attempt", assignment.attempt.to_string())
        .at(place);
    let volumes = volumes(spec, &assignment.store);
    if !volumes.is_empty() {
        let container = info.container.get_or_insert_default();
        container.r#type = container_info::Type::Mesos.into();
        container.volumes = volumes;
    }
    info
}

/// The directories of the host that a worker sees at their own paths.
fn volumes(spec: &JobSpec, store: &str) -> Vec<Volume> {
    let mut paths = spec.volumes.clone();
    if spec.image.is_some()
        && let Ok(StoreLocation::Directory(store)) = store.parse()
        && !paths.iter().any(|path| store.starts_with(path))
    {
        paths.push(store.display().to_string());
    }
    let volume = |path: String| Volume {
        container_path: path.clone(),
        host_path: Some(path),
        mode: volume::Mode::Rw.into(),
        ..Volume::default()
    };
    paths.into_iter().map(volume).collect()
}

/// The task with what it shows to the masters, unless the job's own variables say that.
pub(super) fn with_credential(mut task: TaskInfo, credential: Option<String>) -> TaskInfo {
    let command = task.command.as_mut();
    if let Some(environment) = command.and_then(|command| command.environment.as_mut())
        && let Some(credential) = credential
        && environment.variables.iter().all(|own| own.name != CREDENTIAL_VARIABLE)
    {
        environment
            .variables
            .push(secret_variable(CREDENTIAL_VARIABLE, &credential));
    }
    task
}

/// The task with a variable that only its worker sees.
pub(super) fn with_secret(mut task: TaskInfo, name: &str, secret: &str) -> TaskInfo {
    let command = task.command.as_mut();
    if let Some(environment) = command.and_then(|command| command.environment.as_mut()) {
        environment.variables.push(secret_variable(name, secret));
    }
    task
}

/// A variable that masters and agents never show. The tokens of workers control their job, which `read` does not allow.
fn secret_variable(name: &str, value: &str) -> environment::Variable {
    environment::Variable {
        name: name.to_owned(),
        r#type: Some(environment::variable::Type::Secret.into()),
        secret: Some(secrets::of(value.as_bytes())),
        value: None,
    }
}

/// How long a task may take to end.
pub(super) fn grace(time: Duration) -> KillPolicy {
    let nanoseconds = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    KillPolicy {
        grace_period: Some(DurationInfo { nanoseconds }),
    }
}

/// The place of a worker that an earlier scheduler launched, as far as it is known.
pub(super) fn place(spec: &JobSpec, role: &str, worker: &Worker) -> Placement {
    let role = spec.role_or(role).to_owned();
    let of = |name: &str, kind: value::Type| Resource {
        name: name.to_owned(),
        r#type: kind.into(),
        allocation_info: Some(resource::AllocationInfo {
            role: Some(role.clone()),
        }),
        ..Resource::default()
    };
    let scalar = |name: &str, value: f64| Resource {
        scalar: Some(value::Scalar { value }),
        ..of(name, value::Type::Scalar)
    };
    let (begin, end) = (worker.port.into(), worker.port.into());
    let ports = Resource {
        ranges: Some(value::Ranges {
            range: vec![value::Range { begin, end }],
        }),
        ..of("ports", value::Type::Ranges)
    };
    Placement {
        offer_ids: Vec::new(),
        agent_id: worker.agent_id.as_str().into(),
        hostname: worker.host.clone(),
        resources: vec![scalar("cpus", spec.cpus), scalar("mem", spec.mem), ports],
        ports: vec![worker.port],
    }
}

/// What workers are told that seldom needs to be said.
pub(super) fn tuning(spec: &JobSpec) -> Tuning {
    Tuning {
        // Peers notice each other's silence before the scheduler does.
        silence_ms: (spec.silence_ms * 2 / 3).max(500),
        ..Tuning::default()
    }
}

/// Where worker 0 of an attempt is, and what it wants to hear from those who give it orders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// `host:port`.
    pub address: String,
    /// The attempt's token.
    pub token: String,
}

/// Why worker 0 did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// It does not answer.
    #[error("worker 0 does not answer at {address}")]
    Silent {
        /// Where it is.
        address: String,
        /// What went wrong.
        source: std::io::Error,
    },
    /// It refuses.
    #[error("worker 0 refuses: {0}")]
    Refused(String),
}

impl Contact {
    /// How the job does.
    ///
    /// # Errors
    /// It does not answer within a second.
    pub async fn status(&self) -> Result<Status, AskError> {
        let request = self.request("GET", "/v1/status").within(ANSWER_TIMEOUT);
        self.read(&self.ask(request).await?)
    }

    /// Asks it to stop; that it has is told by what counts of the job's snapshots.
    ///
    /// # Errors
    /// It does not answer within a second, or refuses.
    pub async fn stop(&self, mode: Stop) -> Result<(), AskError> {
        let request = self.request("POST", "/v1/stop").json(&StopRequest { mode });
        self.ask(request.within(ANSWER_TIMEOUT)).await.map(drop)
    }

    /// Makes a savepoint, and waits until it counts.
    ///
    /// # Errors
    /// It does not answer within a minute, or refuses.
    pub async fn savepoint(&self) -> Result<Savepoint, AskError> {
        let request = self.request("POST", "/v1/savepoint").within(SAVEPOINT_TIMEOUT);
        self.read(&self.ask(request).await?)
    }

    fn request(&self, method: &str, path: &str) -> Request {
        Request::new(method, &self.address, path).token(&self.token)
    }

    async fn ask(&self, request: Request) -> Result<Answer, AskError> {
        let answer = request.send().await.map_err(|error| self.silent(error))?;
        match answer.status.is_success() {
            true => Ok(answer),
            false => Err(refused(&answer)),
        }
    }

    fn read<T: DeserializeOwned>(&self, answer: &Answer) -> Result<T, AskError> {
        answer.json().map_err(|error| self.silent(error))
    }

    fn silent(&self, error: ClientError) -> AskError {
        AskError::Silent {
            address: self.address.clone(),
            source: error.into(),
        }
    }
}

fn refused(answer: &Answer) -> AskError {
    let value: serde_json::Value = answer.json().unwrap_or_default();
    let text = value["error"].as_str().map(str::to_owned);
    AskError::Refused(text.unwrap_or_else(|| format!("status {}", answer.status.as_u16())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_that_is_only_a_worker_needs_no_name_of_a_command() {
        let command = |program| command(Path::new(program));
        assert_eq!(command("/usr/bin/proffer"), ["/usr/bin/proffer", "stream-worker"]);
        assert_eq!(command("/opt/proffer-stream-worker"), ["/opt/proffer-stream-worker"]);
    }

    #[test]
    fn workers_in_an_image_see_where_snapshots_are() {
        let paths = |text: &str, store: &str| {
            let spec = JobSpec::from_yaml(&format!("{{name: a, sql: x, {text}}}")).unwrap();
            let volumes = volumes(&spec, store);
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
        assert!(paths("image: a", "s3://bucket/x").is_empty());
    }
}
