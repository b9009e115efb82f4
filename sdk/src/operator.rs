//! Clients for the operator APIs of masters and agents.

use std::time::Duration;

use futures_util::future::BoxFuture;
use proffer_http::leader_search::MasterFailure;
use proffer_proto::access::Right;
use proffer_proto::agent_rights::right_for;
use proffer_proto::api::agent_operator_client::AgentOperatorClient;
use proffer_proto::api::operator_client::OperatorClient as GrpcClient;
use proffer_proto::internal::address;
use proffer_proto::v1::{AgentInfo, FileInfo, FrameworkId, TaskId, agent, master};
use tonic::Streaming;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

use crate::calls::CallError;
use crate::leader_connection::{Connection, Leader};
use crate::masters::{Masters, open};

/// Builds a call of the `master` or `agent` API from its type, its payload field and the payload.
macro_rules! api_call {
    ($api:ident, $kind:ident, $field:ident, $payload:expr) => {
        $api::Call {
            r#type: Some($api::call::Type::$kind.into()),
            $field: Some($payload),
            ..Default::default()
        }
    };
}

mod access;
mod agent_tokens;
mod events;
mod explain;
mod maintenance;
mod owners;
mod revocable;
mod roles;
mod scheduler_requests;
mod status;
mod task_bounds;
mod tasks;

pub use access::AccessClient;
pub use agent_tokens::AgentTokens;
pub use owners::{OwnerCheck, OwnerVerdict};
pub use status::AgentProblem;
pub use task_bounds::{TaskBounds, TaskBoundsList};
pub use tasks::{MissingAgent, MissingReason, SandboxState, TaskPage, TaskQuery, TaskRecord};

#[allow(deprecated)]
pub use crate::deprecated::Passes;
pub use crate::master_group::{GroupClient, GroupError};

/// The size limit of a response. It is the gRPC maximum, because lists grow with the cluster.
const RESPONSE_BYTES_MAX: usize = u32::MAX as usize;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A client for the master's operator API. It follows leader changes.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::operator::OperatorClient;
///
/// let mut operator = OperatorClient::new("127.0.0.1:5050".parse()?);
/// for agent in operator.get_agents().await?.agents {
///     assert!(agent.active);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct OperatorClient {
    masters: Masters,
    leader: Leader,
    timeout: Duration,
    /// The master that responded last.
    address: Option<String>,
    incomplete: Option<master::response::Incomplete>,
}

impl OperatorClient {
    /// The default timeout for a call.
    pub const TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a client that connects on first use.
    pub fn new(masters: Masters) -> Self {
        OperatorClient {
            leader: Leader::new(masters.clone()),
            masters,
            timeout: Self::TIMEOUT,
            address: None,
            incomplete: None,
        }
    }

    /// Sets the timeout for a call, including the search for the leader.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the address of the master that responded last.
    pub fn leader(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// Connects to the agent at `host:port`. If this client has a credential, the returned client authenticates with
    /// short-lived tokens that it fetches from the masters.
    pub async fn agent(&mut self, address: &str) -> Result<AgentClient, CallError> {
        let credential = self.masters.credential();
        if credential
            .map_err(|error| CallError::Rejected(error.to_string()))?
            .is_none()
        {
            return AgentClient::connect(address).await;
        }
        let known = self.get_agents().await?;
        let attached = known.agents.into_iter().map(|agent| (agent.pid, agent.agent_info));
        // Agents that have not reregistered with a new leader yet.
        let recovered = known.recovered_agents.into_iter().map(|info| (None, info));
        let mut all = attached.chain(recovered);
        let found = all.find(|(pid, info)| has_address(info, pid.as_deref(), address));
        match found.and_then(|(_, info)| info.id) {
            Some(id) => AgentClient::connect_with(address, AgentTokens::new(&self.masters, id)).await,
            // The masters do not know an agent at this address. The agent still responds if the cluster does not
            // require authentication.
            None => AgentClient::connect(address).await,
        }
    }

    /// Sends any call. It is retried at the next master if one is not the leader or does not respond, so a change may
    /// have been applied even if this returns an error.
    pub async fn submit(&mut self, call: master::Call) -> Result<master::Response, CallError> {
        let attempt = |connection: Connection| {
            let call = call.clone();
            async move { submit_with_timeout(&connection, call, connection.response_timeout).await }
        };
        let (response, address) = self.leader.call(self.timeout, attempt).await?;
        self.address = Some(address);
        self.incomplete = response.incomplete;
        Ok(response)
    }

    async fn get(&mut self, kind: master::call::Type) -> Result<master::Response, CallError> {
        self.submit(master::Call {
            r#type: Some(kind.into()),
            ..Default::default()
        })
        .await
    }

    /// Returns the agents and their resources.
    pub async fn get_agents(&mut self) -> Result<master::response::GetAgents, CallError> {
        let response = self.get(master::call::Type::GetAgents).await?;
        response.get_agents.ok_or_else(|| missing("get_agents"))
    }

    /// Returns the frameworks and their offers.
    pub async fn get_frameworks(&mut self) -> Result<master::response::GetFrameworks, CallError> {
        let response = self.get(master::call::Type::GetFrameworks).await?;
        response.get_frameworks.ok_or_else(|| missing("get_frameworks"))
    }

    /// Returns the tasks, including completed ones.
    pub async fn get_tasks(&mut self) -> Result<master::response::GetTasks, CallError> {
        let response = self.get(master::call::Type::GetTasks).await?;
        response.get_tasks.ok_or_else(|| missing("get_tasks"))
    }

    /// Returns a consistent snapshot of agents, frameworks and tasks.
    pub async fn get_state(&mut self) -> Result<master::response::GetState, CallError> {
        let response = self.get(master::call::Type::GetState).await?;
        response.get_state.ok_or_else(|| missing("get_state"))
    }

    /// Returns the leading master's info.
    pub async fn get_master(&mut self) -> Result<master::response::GetMaster, CallError> {
        let response = self.get(master::call::Type::GetMaster).await?;
        response.get_master.ok_or_else(|| missing("get_master"))
    }

    /// Removes a framework and kills all its tasks.
    pub async fn teardown(&mut self, framework_id: FrameworkId) -> Result<(), CallError> {
        let call = api_call!(master, Teardown, teardown, master::call::Teardown { framework_id });
        self.submit(call).await.map(drop)
    }

    /// Kills one task of a framework.
    pub async fn kill_task(&mut self, framework_id: FrameworkId, task_id: TaskId) -> Result<(), CallError> {
        let payload = master::call::KillTask {
            framework_id,
            task_id,
            ..Default::default()
        };
        self.submit(api_call!(master, KillTask, kill_task, payload))
            .await
            .map(drop)
    }
}

// Boxed, so that it is compiled once here instead of in every crate that awaits it.
fn submit_with_timeout(
    connection: &Connection,
    call: master::Call,
    timeout: Duration,
) -> BoxFuture<'_, Result<master::Response, (CallError, MasterFailure)>> {
    Box::pin(async move {
        let mut client = GrpcClient::new(connection.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        connection.attempt(timeout, client.submit(call)).await
    })
}

/// A client for one agent's operator API.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::operator::AgentClient;
///
/// let mut agent = AgentClient::connect("127.0.0.1:5051").await?;
/// let file = agent.read_file("/sandbox/stdout", 0, Some(4096)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct AgentClient {
    client: AgentOperatorClient<Channel>,
    address: String,
    /// `Bearer` followed by the agent's own token.
    authorization: Option<MetadataValue<Ascii>>,
    /// Used if `authorization` is unset.
    tokens: Option<AgentTokens>,
}

impl AgentClient {
    /// Connects to the agent at `host:port` without a credential. If the cluster requires authentication, only the
    /// health check is allowed.
    pub async fn connect(address: &str) -> Result<Self, CallError> {
        Self::open(address, None).await
    }

    /// Connects to the agent at `host:port`, and authenticates with scoped tokens from the masters if required.
    pub async fn connect_with(address: &str, tokens: AgentTokens) -> Result<Self, CallError> {
        Self::open(address, Some(tokens)).await
    }

    async fn open(address: &str, tokens: Option<AgentTokens>) -> Result<Self, CallError> {
        let connector = match &tokens {
            Some(tokens) => tokens.connector().await?,
            None => None,
        };
        let channel = open(address, "agent", CONNECT_TIMEOUT, connector).await;
        let channel = channel.map_err(|error| agent_unreachable(address, &error.reason))?;
        Ok(AgentClient {
            client: AgentOperatorClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX),
            address: address.to_owned(),
            authorization: None,
            tokens,
        })
    }

    fn error(&self, status: &tonic::Status) -> CallError {
        match CallError::from_status(status) {
            CallError::Disconnected(cause) if status.code() == tonic::Code::Unavailable => {
                agent_unreachable(&self.address, &cause)
            }
            CallError::Disconnected(cause) => {
                CallError::Disconnected(format!("the call to the agent at {} failed ({cause})", self.address))
            }
            error => error,
        }
    }

    /// Authenticates with the agent's own token instead of scoped tokens. Root on the agent's host can read it.
    ///
    /// # Errors
    /// Fails if the token is not visible ASCII.
    pub fn token(mut self, token: &str) -> Result<Self, CallError> {
        self.authorization = Some(bearer(token)?);
        Ok(self)
    }

    /// Sends any call.
    pub async fn submit(&mut self, call: agent::Call) -> Result<agent::Response, CallError> {
        let request = self.request(call.r#type(), call).await?;
        let result = self.client.submit(request).await;
        result
            .map(tonic::Response::into_inner)
            .map_err(|status| self.error(&status))
    }

    /// Sends `LAUNCH_NESTED_CONTAINER_SESSION` or `ATTACH_CONTAINER_OUTPUT`, and returns the output stream. The stream
    /// applies backpressure, and dropping it ends a session.
    pub async fn output(&mut self, call: agent::Call) -> Result<Streaming<agent::ProcessIo>, CallError> {
        let request = self.request(call.r#type(), call).await?;
        let result = self.client.output(request).await;
        result
            .map(tonic::Response::into_inner)
            .map_err(|status| self.error(&status))
    }

    /// Sends `ATTACH_CONTAINER_INPUT`. The first call names the container, and the rest carry its input. Returns when
    /// either side ends the stream.
    pub async fn input(
        &mut self,
        calls: impl tokio_stream::Stream<Item = agent::Call> + Send + 'static,
    ) -> Result<(), CallError> {
        let request = self.request(agent::call::Type::AttachContainerInput, calls).await?;
        let result = self.client.input(request).await;
        result.map(drop).map_err(|status| self.error(&status))
    }

    async fn request<T>(&self, kind: agent::call::Type, message: T) -> Result<tonic::Request<T>, CallError> {
        let mut request = tonic::Request::new(message);
        let credential = match (&self.authorization, &self.tokens) {
            (Some(agent_token), _) => Some(agent_token.clone()),
            (None, Some(tokens)) if kind != agent::call::Type::GetHealth => {
                // A call that requires no right still needs a token.
                let token = tokens.token(right_for(kind).unwrap_or(Right::List)).await?;
                token.as_deref().map(bearer).transpose()?
            }
            _ => None,
        };
        if let Some(credential) = credential {
            request.metadata_mut().insert("authorization", credential);
        }
        Ok(request)
    }

    /// Returns the agent's flags.
    pub async fn get_flags(&mut self) -> Result<agent::response::GetFlags, CallError> {
        let response = self.get(agent::call::Type::GetFlags).await?;
        response.get_flags.ok_or_else(|| missing("get_flags"))
    }

    async fn get(&mut self, kind: agent::call::Type) -> Result<agent::Response, CallError> {
        self.submit(agent::Call {
            r#type: Some(kind.into()),
            ..Default::default()
        })
        .await
    }

    /// Reads part of a file. The response includes the file's total size.
    pub async fn read_file(
        &mut self,
        path: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<agent::response::ReadFile, CallError> {
        let path = path.to_owned();
        let payload = agent::call::ReadFile { path, offset, length };
        let call = api_call!(agent, ReadFile, read_file, payload);
        self.submit(call).await?.read_file.ok_or_else(|| missing("read_file"))
    }

    /// Lists a directory.
    pub async fn list_files(&mut self, path: &str) -> Result<Vec<FileInfo>, CallError> {
        let path = path.to_owned();
        let call = api_call!(agent, ListFiles, list_files, agent::call::ListFiles { path });
        let response = self.submit(call).await?;
        response
            .list_files
            .map(|list| list.file_infos)
            .ok_or_else(|| missing("list_files"))
    }

    /// Returns the containers and their resource usage.
    pub async fn get_containers(&mut self) -> Result<agent::response::GetContainers, CallError> {
        let response = self.get(agent::call::Type::GetContainers).await?;
        response.get_containers.ok_or_else(|| missing("get_containers"))
    }

    /// Returns the tasks.
    pub async fn get_tasks(&mut self) -> Result<agent::response::GetTasks, CallError> {
        let response = self.get(agent::call::Type::GetTasks).await?;
        response.get_tasks.ok_or_else(|| missing("get_tasks"))
    }

    /// Returns the agent's info.
    pub async fn get_agent(&mut self) -> Result<agent::response::GetAgent, CallError> {
        let response = self.get(agent::call::Type::GetAgent).await?;
        response.get_agent.ok_or_else(|| missing("get_agent"))
    }
}

fn agent_unreachable(address: &str, cause: &str) -> CallError {
    let cause = cause.strip_prefix(&format!("{address}: ")).unwrap_or(cause);
    CallError::Disconnected(format!("the agent at {address} is unreachable ({cause})"))
}

fn bearer(token: &str) -> Result<MetadataValue<Ascii>, CallError> {
    let value = MetadataValue::try_from(format!("Bearer {}", token.trim()));
    value.map_err(|_| CallError::Rejected("the token is not visible ASCII text".into()))
}

/// Returns the address that an agent registered with, for [`AgentClient::connect_with`].
pub fn agent_address(agent: &master::response::get_agents::Agent) -> String {
    match agent.pid().rsplit_once('@') {
        Some((_, address)) => address.to_owned(),
        None => address::join(&agent.agent_info.hostname, agent.agent_info.port()),
    }
}

/// Returns true if the address matches the agent's port, and its host name or the IP that it registered from.
fn has_address(info: &AgentInfo, pid: Option<&str>, address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let registered_ip = pid.and_then(|pid| pid.rsplit_once(':')).map(|(host, _)| host);
    port.parse() == Ok(info.port()) && (address == address::join(&info.hostname, port) || Some(host) == registered_ip)
}

fn missing(field: &str) -> CallError {
    CallError::Disconnected(format!("the response lacks `{field}`"))
}
