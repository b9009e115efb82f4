//! The client of an agent's endpoints for one persistent volume.

use std::path::Path;
use std::time::Duration;

use proffer_http::client::{ClientError, Request, Stream};
use proffer_proto::access::Right;
use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::operator::AgentTokens;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::progress::Progress;
use crate::commands::{ClusterArgs, agents, percent_encoded, session};
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The number of consecutive unanswered probes after which an agent counts as unreachable.
const PROBE_FAILURES_MAX: u32 = 5;
/// The wait for a response, which may need a pass over the whole volume. Probes detect an agent that has failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The identity of a persistent volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumeRef {
    pub(crate) agent_id: String,
    pub(crate) role: String,
    pub(crate) id: String,
}

pub(super) struct VolumeClient<'a> {
    cluster: &'a ClusterArgs,
    volume: &'a VolumeRef,
    agent: &'a Agent,
    token_file: Option<&'a Path>,
}

/// An archive that is being exported.
pub(super) struct Export<'a> {
    client: &'a VolumeClient<'a>,
    stream: Stream,
    pub(super) progress: Progress,
}

impl<'a> VolumeClient<'a> {
    pub(super) fn new(
        cluster: &'a ClusterArgs,
        agents: &'a GetAgents,
        volume: &'a VolumeRef,
        token_file: Option<&'a Path>,
    ) -> Result<Self, Failure> {
        let agent = agents::registered(agents, &volume.agent_id.as_str().into());
        let agent = agent.ok_or_else(|| Failure::unreachable(format!("agent {} is not connected", volume.agent_id)))?;
        Ok(Self {
            cluster,
            volume,
            agent,
            token_file,
        })
    }

    /// Runs a transfer, and fails it if the agent stops responding. An idle connection does not notice that.
    pub(super) async fn while_reachable<T>(
        &self,
        transfer: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut probes = JoinSet::new();
        probes.spawn(probe_until_unreachable(agents::address(self.agent)));
        tokio::select! {
            biased;
            result = transfer => result,
            Some(Ok(error)) = probes.join_next() => Err(session::agent_unreachable(self.agent, error)),
        }
    }

    pub(super) async fn export(&self) -> Result<Export<'_>, Failure> {
        let request = self.request("GET", "/volumes/export", "").await?;
        let stream = self.check(request.open().await).await?;
        Ok(Export {
            client: self,
            progress: Progress::new(stream.remaining_bytes()),
            stream,
        })
    }

    /// Sends the chunks that `next` returns, and returns the number of files that lost their setuid or setgid bit.
    pub(super) async fn import(
        &self,
        replace: bool,
        mut next: impl AsyncFnMut() -> Result<Option<Vec<u8>>, Failure>,
    ) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Imported {
            setuid_removed: u64,
        }
        let request = self
            .request("PUT", "/volumes/import", &format!("&replace={replace}"))
            .await?;
        let (sender, chunks) = mpsc::channel(2);
        let send = async {
            while let Some(chunk) = next().await?
                && sender.send(chunk.into()).await.is_ok()
            {}
            drop(sender);
            std::future::pending().await
        };
        let receive = async { self.json::<Imported>(request.upload(chunks).await).await };
        tokio::select! {
            biased;
            imported = receive => match imported {
                Ok(imported) => Ok(imported.setuid_removed),
                Err(failure) => Err(self.explain("/volumes/import", failure).await),
            },
            failed = send => failed,
        }
    }

    #[cfg(feature = "services")]
    pub(super) async fn digest(&self) -> Result<String, Failure> {
        #[derive(Deserialize)]
        struct Response {
            digest: String,
        }
        let request = self.request("GET", "/volumes/digest", "").await?;
        Ok(self.json::<Response>(request.open().await).await?.digest)
    }

    async fn request(&self, method: &str, path: &str, query: &str) -> Result<Request, Failure> {
        let VolumeRef { agent_id, role, id } = self.volume;
        let address = agents::address(self.agent);
        // A scoped token for a volume names the endpoint as its framework, and the volume as its executor.
        let tokens = AgentTokens::new(&self.cluster.master, agent_id.as_str().into());
        let tokens = tokens.within(&path.into(), &format!("{role}/{id}").into());
        let token = match self.token_file {
            Some(file) => session::read_token(file)?,
            None => match tokens.token(Right::Exec).await.map_err(session::token_failure)? {
                Some(token) => token,
                None => session::read_token_of_agent(&address).await?,
            },
        };
        let connector = tokens.connector().await.map_err(session::token_failure)?;
        let route = format!(
            "{path}?role={}&id={}{query}",
            percent_encoded(role),
            percent_encoded(id)
        );
        let request = Request::new(method, address, route).within(RESPONSE_TIMEOUT);
        Ok(request.over(connector).token(&token))
    }

    /// Converts a response other than 200 to a failure.
    async fn check(&self, response: Result<Stream, ClientError>) -> Result<Stream, Failure> {
        let mut stream = response.map_err(|error| self.failure(error))?;
        let kind = match stream.status.as_u16() {
            200 => return Ok(stream),
            404 => FailureKind::NotFound,
            400..500 => FailureKind::Rejected,
            _ => FailureKind::Failed,
        };
        let text = stream
            .rest(RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| self.failure(error))?;
        let (host, text) = (&self.agent.agent_info.hostname, String::from_utf8_lossy(&text));
        // Released agents have no other way to report an unknown endpoint.
        if text.starts_with("there is nothing at") {
            let text = format!("the agent on {host} is too old to transfer volumes; upgrade it");
            return Err(Failure::rejected(text));
        }
        Err(Failure::new(kind, printable(&format!("agent on {host}: {text}"))))
    }

    async fn json<T: DeserializeOwned>(&self, response: Result<Stream, ClientError>) -> Result<T, Failure> {
        let body = self.check(response).await?.rest(RESPONSE_BYTES_MAX).await;
        let parsed = serde_json::from_slice(&body.map_err(|error| self.failure(error))?);
        parsed.map_err(|error| Failure::failed(format!("unexpected response from the agent: {error}")))
    }

    /// Returns the denial if a transfer broke because the caller has lost its access, and otherwise `failure`.
    async fn explain(&self, path: &str, failure: Failure) -> Failure {
        if failure.kind != FailureKind::Unreachable {
            return failure;
        }
        let denial = self.request("GET", path, "").await.err();
        denial
            .filter(|denial| denial.kind == FailureKind::Rejected)
            .unwrap_or(failure)
    }

    fn failure(&self, error: ClientError) -> Failure {
        match error {
            ClientError::Broken(_) => Failure::unreachable(format!(
                "the transfer of volume {} was interrupted by its agent at {} or by the network ({error}); the agent's \
                 log has the cause. Repeat the command",
                self.volume.id,
                agents::address(self.agent)
            )),
            error => session::agent_unreachable(self.agent, error),
        }
    }
}

impl Export<'_> {
    /// Returns the next chunk, or `None` once the archive is complete.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let chunk = match self.stream.next().await {
            Ok(chunk) => chunk,
            Err(error) => return Err(self.client.explain("/volumes/export", self.client.failure(error)).await),
        };
        Ok(chunk.map(Vec::from).inspect(|chunk| self.progress.advance(chunk.len())))
    }
}

async fn probe_until_unreachable(address: String) -> ClientError {
    let mut failures = 0;
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        match Request::get(&address, "/health").within(PROBE_INTERVAL).send().await {
            Ok(_) => failures = 0,
            Err(error) if failures + 1 == PROBE_FAILURES_MAX => return error,
            Err(_) => failures += 1,
        }
    }
}
