//! Code that `run`, `exec` and `attach` share: authentication at the task's agent, and the messages that carry input
//! and output.
//!
//! A caller authenticates with a scoped token, which is short-lived and which the masters issue for one task, or else
//! with the token in the agent's own token file.

pub(crate) mod program;
pub(crate) mod stdio;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use proffer_proto::access::Right;
use proffer_proto::exit::Exit;
use proffer_proto::v1::agent::call::{self, AttachContainerInput, attach_container_input};
use proffer_proto::v1::agent::process_io::{Control, Data, control, data};
use proffer_proto::v1::agent::{Call, ProcessIo, process_io};
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{ContainerId, Task, TtyInfo};
use proffer_sdk::CallError;
use proffer_sdk::operator::{AgentClient, AgentTokens, TaskRecord};

use self::stdio::{Stream, WriteError};
use super::{ClusterArgs, OrFail, agents, state_name, task_search};
use crate::exit::Failure;

/// The target task, and the token for its agent.
#[derive(Debug, clap::Args)]
pub(crate) struct TargetArgs {
    /// Task: its id or a unique prefix of it.
    pub(crate) task: String,
    /// Framework of the task, if several frameworks have a task with this id.
    #[arg(long)]
    pub(crate) framework: Option<String>,
    /// File with the agent's token. By default authenticated callers get a scoped token from the masters; other callers
    /// use the agent's own token file, which root can read on that machine.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

impl TargetArgs {
    /// Returns the task, its container, and an authenticated client of its agent.
    pub(crate) async fn find(&self, cluster: &ClusterArgs) -> Result<(Task, ContainerId, AgentClient), Failure> {
        let record = task_search::find_active(cluster, self.framework.as_deref(), &self.task).await?;
        let tokens = agent_tokens(cluster, &record.task);
        let mut agent = connect_to_agent(cluster, &record, &tokens).await?;
        let task = record.task;
        let container = container_of(&mut agent, &task).await?;
        let token = match &self.token_file {
            Some(path) => Some(read_token(path)?),
            None if has_scoped_token(&tokens).await? => None,
            None => Some(read_agent_token_file(&mut agent).await?),
        };
        if let Some(token) = token {
            agent = agent.token(&token).map_err(agent_failure)?;
        }
        Ok((task, container, agent))
    }
}

/// Connects to a task's agent. The failure is `Unreachable` if a later attempt may succeed.
pub(crate) async fn connect_to_agent(
    cluster: &ClusterArgs,
    record: &TaskRecord,
    tokens: &AgentTokens,
) -> Result<AgentClient, Failure> {
    let mut attempt = None;
    if let Some(address) = &record.agent_address {
        match AgentClient::connect_with(address, tokens.clone()).await {
            Ok(agent) => return Ok(agent),
            Err(error) => attempt = Some(error),
        }
    }
    // The agent may have reregistered since the search, even with another address.
    let (id, host) = (&record.task.agent_id, host_of(record));
    let known = cluster.operator().get_agents().await.or_fail(cluster)?;
    let Some(agent) = agents::registered(&known, id) else {
        return Err(match agents::all(&known).any(|info| info.id.as_ref() == Some(id)) {
            true => Failure::unreachable(format!("the agent on {host} is down")),
            false => Failure::not_found(format!("the agent on {host} was removed from the cluster")),
        });
    };
    let address = agents::address(agent);
    let connected = match attempt.filter(|_| record.agent_address.as_ref() == Some(&address)) {
        Some(error) => Err(error),
        None => AgentClient::connect_with(&address, tokens.clone()).await,
    };
    connected.map_err(|error| match error {
        CallError::Disconnected(cause) => Failure::unreachable(cause + &loopback_hint(agent)),
        error => token_failure(error),
    })
}

/// Returns the host name of a task's agent, or else its id.
pub(crate) fn host_of(record: &TaskRecord) -> &str {
    record.hostname.as_deref().unwrap_or(&record.task.agent_id.value)
}

/// Returns the source of scoped tokens for a task's executor.
pub(crate) fn agent_tokens(cluster: &ClusterArgs, task: &Task) -> AgentTokens {
    let executor = super::executor_id(task).into();
    AgentTokens::new(&cluster.master, task.agent_id.clone()).within(&task.framework_id, &executor)
}

/// Returns true if the masters issue a scoped token for `exec`. They issue none if the caller has no credential or the
/// agent no certificate.
pub(crate) async fn has_scoped_token(tokens: &AgentTokens) -> Result<bool, Failure> {
    let token = tokens.token(Right::Exec).await;
    token.map(|token| token.is_some()).map_err(token_failure)
}

pub(crate) fn token_failure(error: CallError) -> Failure {
    match error {
        CallError::Rejected(text) => Failure::rejected(text),
        CallError::NotSubscribed(cause) | CallError::Disconnected(cause) => Failure::unreachable(cause),
    }
}

/// Reads the token of the agent at an address from the agent's own token file.
pub(crate) async fn read_token_of_agent(address: &str) -> Result<String, Failure> {
    let mut agent = AgentClient::connect(address).await.map_err(agent_failure)?;
    read_agent_token_file(&mut agent).await
}

async fn read_agent_token_file(agent: &mut AgentClient) -> Result<String, Failure> {
    let flags = agent.get_flags().await.map_err(agent_failure)?;
    let flag = flags.flags.into_iter().find(|flag| flag.name == "token-file");
    let path = flag.and_then(|flag| flag.value).unwrap_or_default();
    read_token(Path::new(&path)).map_err(|failure| {
        let text = format!(
            "{failure}; the agent accepts only callers with its token: run this as root on the agent's \
             machine, or copy that file and pass the copy with --token-file"
        );
        Failure::new(failure.kind, text)
    })
}

pub(crate) fn read_token(path: &Path) -> Result<String, Failure> {
    let read = std::fs::read_to_string(path);
    read.map_err(|error| Failure::rejected(format!("cannot read the token in {}: {error}", path.display())))
}

/// Returns the task's container id from its status updates, or else from its agent.
async fn container_of(agent: &mut AgentClient, task: &Task) -> Result<ContainerId, Failure> {
    let status = task
        .statuses
        .iter()
        .rev()
        .find_map(|status| status.container_status.as_ref());
    if let Some(id) = status.and_then(|status| status.container_id.clone()) {
        return Ok(id);
    }
    let executor = super::executor_id(task);
    let containers = agent.get_containers().await.map_err(agent_failure)?;
    let found = containers.containers.into_iter().find(|container| {
        container.executor_id.as_ref().is_some_and(|id| id.value == executor)
            && container.framework_id.as_ref() == Some(&task.framework_id)
    });
    found.map(|container| container.container_id).ok_or_else(|| {
        let text = format!("task {} is not running ({})", task.task_id, state_name(task.state()));
        Failure::not_found(text)
    })
}

/// Converts the error of an agent call.
pub(crate) fn agent_failure(error: CallError) -> Failure {
    match error {
        CallError::Rejected(text) | CallError::NotSubscribed(text) => Failure::rejected(text),
        CallError::Disconnected(cause) => Failure::unreachable(cause),
    }
}

/// Builds the failure for an agent that accepts no connection.
pub(crate) fn agent_unreachable(agent: &Agent, cause: impl std::fmt::Display) -> Failure {
    let (address, hint) = (agents::address(agent), loopback_hint(agent));
    Failure::unreachable(format!("the agent at {address} is unreachable ({cause}){hint}"))
}

/// Returns the remedy for an agent that has a loopback address as its host name, but registered from another address.
pub(crate) fn loopback_hint(agent: &Agent) -> String {
    let (info, source) = (&agent.agent_info, agent.pid().parse::<SocketAddr>());
    match (
        info.hostname.parse::<IpAddr>(),
        source.map(|source| source.ip().to_canonical()),
    ) {
        (Ok(host), Ok(source)) if host.is_loopback() && !source.is_loopback() => {
            let address = SocketAddr::new(source, info.port() as u16);
            format!("; it listens on the loopback address of {source}: restart it with `--listen {address}`")
        }
        _ => String::new(),
    }
}

/// Builds the first call of an input stream.
pub(crate) fn attach(container: ContainerId) -> Call {
    let attach = AttachContainerInput {
        r#type: Some(attach_container_input::Type::ContainerId.into()),
        container_id: Some(container),
        ..Default::default()
    };
    input_call(attach)
}

/// Builds a call with input data; empty data means end of file.
pub(crate) fn input_data(bytes: &[u8]) -> Call {
    let data = Data {
        r#type: Some(data::Type::Stdin.into()),
        data: Some(bytes.to_vec()),
    };
    let message = ProcessIo {
        r#type: Some(process_io::Type::Data.into()),
        data: Some(data),
        ..Default::default()
    };
    process_io_call(message)
}

/// Builds a call that reports the terminal's size.
pub(crate) fn resized(size: TtyInfo) -> Call {
    let control = Control {
        r#type: Some(control::Type::TtyInfo.into()),
        tty_info: Some(size),
        ..Default::default()
    };
    let message = ProcessIo {
        r#type: Some(process_io::Type::Control.into()),
        control: Some(control),
        ..Default::default()
    };
    process_io_call(message)
}

fn process_io_call(message: ProcessIo) -> Call {
    let attach = AttachContainerInput {
        r#type: Some(attach_container_input::Type::ProcessIo.into()),
        process_io: Some(message),
        ..Default::default()
    };
    input_call(attach)
}

fn input_call(attach: AttachContainerInput) -> Call {
    Call {
        r#type: Some(call::Type::AttachContainerInput.into()),
        attach_container_input: Some(attach),
        ..Default::default()
    }
}

/// Writes the next message of an output stream. At the end, returns true if all output was written, or false for a closed pipe.
pub(crate) fn write_output(message: Result<Option<ProcessIo>, CallError>) -> Option<Result<bool, Failure>> {
    let data = match message {
        Ok(Some(message)) => message.data?,
        Ok(None) => return Some(Ok(true)),
        Err(CallError::Rejected(text)) => return Some(Err(Failure::rejected(text))),
        Err(CallError::NotSubscribed(cause) | CallError::Disconnected(cause)) => {
            return Some(Err(Failure::unreachable(format!(
                "the agent's output stream failed: {cause}"
            ))));
        }
    };
    let is_stderr = data.r#type() == data::Type::Stderr;
    let stream = if is_stderr { Stream::Stderr } else { Stream::Stdout };
    match stream.write(data.data()).err()? {
        WriteError::Closed => Some(Ok(false)),
        WriteError::Failed(failure) => Some(Err(failure)),
    }
}

/// The exit code of a wait status, or 128 plus the signal, as shells report it.
pub(crate) fn exit_code(wait_status: i32) -> u8 {
    let code = Exit::from_wait_status(wait_status).map(Exit::shell_code);
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_remote_agent_on_loopback_gets_the_remedy() {
        let hint = |hostname: &str, address: &str| {
            let mut agent = Agent::default();
            (agent.agent_info.hostname, agent.pid) = (hostname.to_owned(), Some(address.to_owned()));
            loopback_hint(&agent)
        };
        assert!(hint("127.0.0.1", "10.0.0.7:40123").ends_with("`--listen 10.0.0.7:5051`"));
        assert_eq!(
            hint("127.0.0.2", "127.0.0.1:5051") + &hint("node1", "10.0.0.7:5051"),
            ""
        );
    }
}
