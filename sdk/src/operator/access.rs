//! A client that manages principals, permissions and tokens.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use proffer_identity::{Kind, Pin, Secret, Token, random};
use proffer_proto::access::answer::Body as ResponseBody;
use proffer_proto::access::call::Body;
use proffer_proto::access::{
    AddPrincipal, ApplyGrants, Call, ChangeGrants, Changes, Grants, KeyRotated, Me, NamedGrants, NewToken, PageCode,
    PassAnswer, PassRequest, RemovePrincipal, RenewToken, RotateKey, ShowAccess, State, SwitchMode, TaskAccess, Whoami,
};
use proffer_proto::api::access_client::AccessClient as GrpcClient;
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::v1::FrameworkId;
use proffer_units::unix_time::milliseconds;
use tonic::Code;

use crate::calls::CallError;
use crate::leader_connection::{Connection, Leader};
use crate::masters::Masters;

/// The length of a token's public id.
const ID_BYTES: usize = 10;
/// How long the masters may take to restart with a new key.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Manages access to a cluster. Changing or listing principals requires the permission `admin`. Anyone may call
/// [`whoami`](Self::whoami).
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::operator::AccessClient;
/// use proffer_sdk::proto::access::Grants;
///
/// let mut access = AccessClient::new("127.0.0.1:5050".parse()?);
/// let token = access.add("anna", Grants::default(), None).await?;
/// println!("PROFFER_CREDENTIAL={token}");
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct AccessClient {
    leader: Leader,
    timeout: Duration,
    /// The master that responded last.
    address: Option<String>,
}

impl AccessClient {
    /// The default timeout for a call.
    pub const TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a client that connects on first use.
    pub fn new(masters: Masters) -> Self {
        Self {
            leader: Leader::new(masters),
            timeout: Self::TIMEOUT,
            address: None,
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

    /// Returns the caller's identity and permissions.
    pub async fn whoami(&mut self) -> Result<Me, CallError> {
        match self.submit(Body::Whoami(Whoami {})).await? {
            ResponseBody::Me(me) => Ok(me),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the principals and the recent unauthenticated callers.
    pub async fn show(&mut self) -> Result<State, CallError> {
        match self.submit(Body::Show(ShowAccess::default())).await? {
            ResponseBody::State(state) => Ok(state),
            other => Err(unexpected(&other)),
        }
    }

    /// Adds a principal and returns its token. The masters only receive a hash of the secret, so the token cannot be
    /// recovered later.
    pub async fn add(&mut self, name: &str, grants: Grants, lifetime: Option<Duration>) -> Result<String, CallError> {
        let (text, token) = self.new_token(lifetime).await?;
        let add = AddPrincipal {
            name: name.to_owned(),
            grants,
            token,
        };
        self.submit(Body::Add(add)).await.map(|_| text)
    }

    /// Issues a new token for a principal. Its old tokens expire after the grace period.
    pub async fn renew(
        &mut self,
        name: &str,
        lifetime: Option<Duration>,
        grace: Duration,
    ) -> Result<String, CallError> {
        let (text, token) = self.new_token(lifetime).await?;
        let renew = RenewToken {
            name: name.to_owned(),
            token,
            grace_ms: milliseconds(grace),
        };
        self.submit(Body::Renew(renew)).await.map(|_| text)
    }

    /// Removes a principal, which revokes its credentials.
    pub async fn remove(&mut self, name: &str) -> Result<(), CallError> {
        let name = name.to_owned();
        self.submit(Body::Remove(RemovePrincipal { name })).await.map(drop)
    }

    /// Adds permissions to a principal.
    pub async fn grant(&mut self, name: &str, more: Grants) -> Result<(), CallError> {
        self.change(name, Some(more), None).await
    }

    /// Removes permissions from a principal.
    pub async fn revoke(&mut self, name: &str, less: Grants) -> Result<(), CallError> {
        self.change(name, None, Some(less)).await
    }

    async fn change(&mut self, name: &str, add: Option<Grants>, remove: Option<Grants>) -> Result<(), CallError> {
        let name = name.to_owned();
        self.submit(Body::Change(ChangeGrants { name, add, remove }))
            .await
            .map(drop)
    }

    /// Makes the principals and their permissions match the given list. A dry run only reports the changes.
    pub async fn apply(&mut self, principals: Vec<NamedGrants>, dry_run: bool) -> Result<Changes, CallError> {
        let apply = ApplyGrants {
            principals,
            dry_run: Some(dry_run),
        };
        match self.submit(Body::Apply(apply)).await? {
            ResponseBody::Changes(changes) => Ok(changes),
            other => Err(unexpected(&other)),
        }
    }

    /// Requires a credential from every caller. Unless forced, this fails while unauthenticated callers are still
    /// active.
    pub async fn close(&mut self, force: bool) -> Result<(), CallError> {
        let force = Some(force);
        self.submit(Body::Switch(SwitchMode {
            closed: true,
            force,
            seen: Vec::new(),
        }))
        .await
        .map(drop)
    }

    /// Lets callers without a credential do everything.
    pub async fn open(&mut self) -> Result<(), CallError> {
        let switch = SwitchMode {
            closed: false,
            force: None,
            seen: Vec::new(),
        };
        self.submit(Body::Switch(switch)).await.map(drop)
    }

    /// Issues a token that lets a framework's tasks use the given keys of its state. It is valid for as long as the
    /// framework exists. The framework's scheduler calls this.
    pub async fn task_token(
        &mut self,
        framework_id: &FrameworkId,
        namespace: &str,
        keys: Vec<String>,
    ) -> Result<String, CallError> {
        let task = TaskAccess {
            framework_id: framework_id.value.clone(),
            namespace: namespace.to_owned(),
            keys,
            token: None,
        };
        match self.submit(Body::Task(task)).await? {
            ResponseBody::Task(task) => Ok(task.token.unwrap_or_default()),
            other => Err(unexpected(&other)),
        }
    }

    /// Requests a scoped token, which an agent accepts for one minute. [`AgentTokens`](super::AgentTokens) requests
    /// them on demand.
    pub async fn pass(&mut self, request: PassRequest) -> Result<PassAnswer, CallError> {
        match self.submit(Body::Pass(request)).await? {
            ResponseBody::Pass(pass) => Ok(pass),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a single-use code that logs a browser in as the caller at the [`leader`](Self::leader). It is valid for
    /// one minute. Returns `None` if the caller has no credential.
    pub async fn login_code(&mut self) -> Result<Option<String>, CallError> {
        match self.submit(Body::Page(PageCode::default())).await? {
            ResponseBody::Page(page) => Ok(page.code),
            other => Err(unexpected(&other)),
        }
    }

    /// Rotates the cluster key, and waits for a leader with the new key. The credentials of this client and of all
    /// connected programs switch to it automatically.
    pub async fn rotate_key(&mut self) -> Result<KeyRotated, CallError> {
        self.whoami().await?;
        let connection = tokio::time::timeout(self.timeout, self.leader.connection()).await;
        let connection = connection.map_err(|_| CallError::Disconnected("there is no leading master".to_owned()))?;
        // Not retried, because the first attempt may have succeeded.
        let mut client = KeysClient::new(connection.channel);
        let rotated = client
            .rotate(RotateKey {})
            .await
            .map_err(|status| match status.code() {
                Code::FailedPrecondition => CallError::Rejected(status.message().to_owned()),
                _ => CallError::from_status(&status),
            })?;
        let rotated = rotated.into_inner();
        let deadline = Instant::now() + RESTART_TIMEOUT;
        loop {
            let reason = match self.whoami().await {
                Ok(me) if me.pin.as_ref() == Some(&rotated.pin) => return Ok(rotated),
                Ok(_) => "the leading master still has the old key".to_owned(),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(CallError::Disconnected(format!(
                    "the cluster key was rotated, but no master serves with the new key yet: {reason}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the certificate chain for a scheduler's control port.
    #[cfg(feature = "program")]
    pub(crate) async fn scheduler_certificate(&self, public_key: &[u8]) -> Result<Vec<Vec<u8>>, CallError> {
        use proffer_proto::internal::api::certificates_client::CertificatesClient;
        use proffer_proto::internal::certificates::IssueRequest;

        let attempt = |connection: Connection| {
            let (mut client, public_key) = (CertificatesClient::new(connection.channel.clone()), public_key.to_vec());
            async move {
                let issued = client.issue(IssueRequest { public_key });
                connection.attempt(connection.response_timeout, issued).await
            }
        };
        Ok(self.leader.call(self.timeout, attempt).await?.0.chain)
    }

    /// Generates a token, and the hash for the masters to store.
    async fn new_token(&mut self, lifetime: Option<Duration>) -> Result<(String, NewToken), CallError> {
        let pin = self.whoami().await?.pin.and_then(|pin| pin.parse::<Pin>().ok());
        let pin = pin.ok_or_else(|| {
            let text = "this cluster has no key, so it cannot issue tokens; create one for its masters with `proffer \
             access key`";
            CallError::Rejected(text.to_owned())
        })?;
        let (id, secret) = (random::<ID_BYTES>(), Secret::random());
        let token = NewToken {
            id: id.to_vec(),
            sha256: secret.hash().to_vec(),
            valid_ms: lifetime.map(milliseconds),
        };
        Ok((Token::new(Kind::Principal, pin, id, secret).to_string(), token))
    }

    // Boxed, so that it is compiled once here instead of in every crate that awaits it.
    fn submit(&mut self, body: Body) -> BoxFuture<'_, Result<ResponseBody, CallError>> {
        Box::pin(async move {
            let call = Call { body: Some(body) };
            let attempt = |connection: Connection| {
                let (mut client, call) = (GrpcClient::new(connection.channel.clone()), call.clone());
                async move {
                    connection
                        .attempt(connection.response_timeout, client.submit(call))
                        .await
                }
            };
            let (response, address) = self.leader.call(self.timeout, attempt).await?;
            self.address = Some(address);
            let empty = || CallError::Disconnected("the master's response to the access request is empty".to_owned());
            response.body.ok_or_else(empty)
        })
    }
}

fn unexpected(answer: &ResponseBody) -> CallError {
    CallError::Disconnected(format!("unexpected response from the master: {answer:?}"))
}
