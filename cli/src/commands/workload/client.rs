//! A client of the HTTP control API of a bundled scheduler. Requests go through the masters, or
//! directly to the scheduler's control port.

pub(crate) mod change;

use std::net::SocketAddr;
use std::time::Duration;

use proffer_control_api::openapi::Error;
use proffer_http::client::{ClientError, Request};
use proffer_http::tls::Connector;
use proffer_proto::access::Right;
use proffer_proto::permissions::shell_word;
use proffer_sdk::CallError;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::proto::v1::FrameworkId;
use proffer_sdk::proto::v1::master::call;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{SchedulerArgs, decode, scheduler_choice};
use crate::commands::OrFail;
use crate::exit::{Failure, FailureKind};
use crate::{credentials, platform};

/// Default timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Size limit of a response.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// How long a scheduler may take to find the new leading master after an election, or a standby scheduler to take over.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a scheduler that is starting may take to subscribe.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a subscribed scheduler may take to announce that it accepts requests through the masters. Schedulers of
/// older releases never announce that.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Polling interval while waiting for a scheduler.
const INTERVAL: Duration = Duration::from_millis(100);

/// A client of one scheduler.
#[derive(Debug)]
pub(crate) struct SchedulerClient {
    args: SchedulerArgs,
    route: Route,
    /// Set if the scheduler belongs to another user. A request with a body then fails with this message, because a
    /// body may hold passwords.
    distrust_reason: Option<String>,
}

/// The route to a scheduler.
#[derive(Debug)]
enum Route {
    /// The masters forward requests to the scheduler of this framework.
    Masters(Mutex<OperatorClient>, FrameworkId),
    /// Directly, at the address of its control port.
    Control(String),
}

/// The body of a request.
enum Body {
    Json(Value),
    #[cfg_attr(not(any(feature = "jobs", feature = "services")), allow(dead_code))]
    Bytes(Vec<u8>),
}

/// A response of the scheduler, which may be an error.
pub(crate) struct Response {
    /// The method and the path.
    request: String,
    status: u16,
    body: Vec<u8>,
}

impl Response {
    #[cfg(feature = "services")]
    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    /// Returns the body of a successful response, and converts any other to a failure.
    pub(crate) fn bytes(self) -> Result<Vec<u8>, Failure> {
        let kind = match self.status {
            200..300 => return Ok(self.body),
            400 | 401 | 403 | 409 | 413 => FailureKind::Rejected,
            404 => FailureKind::NotFound,
            _ => FailureKind::Failed,
        };
        let text = match serde_json::from_slice::<Value>(&self.body) {
            Ok(body) => serde_json::from_value(body).ok().map(|Error { error, .. }| error),
            // Errors of the HTTP server itself are plain text.
            Err(_) => Some(String::from_utf8_lossy(&self.body).trim().to_owned()),
        };
        let fallback = || format!("status {} for {}", self.status, self.request);
        let text = text.filter(|text| !text.is_empty()).unwrap_or_else(fallback);
        Err(Failure::new(kind, text))
    }

    /// Like [`Self::bytes`], for JSON. An empty body becomes null.
    pub(crate) fn json(self) -> Result<Value, Failure> {
        let unexpected = |error| Failure::unreachable(format!("unexpected response from the scheduler: {error}"));
        match self.bytes()? {
            body if body.is_empty() => Ok(Value::Null),
            body => serde_json::from_slice(&body).map_err(unexpected),
        }
    }
}

impl SchedulerArgs {
    /// Finds the scheduler, and sends it one request.
    pub(crate) async fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        SchedulerClient::find(self).await?.request(method, path, body).await
    }

    /// Returns the address of `--control`. An empty environment variable counts as unset.
    fn control_address(&self) -> Option<&str> {
        self.control.as_deref().filter(|address| !address.is_empty())
    }
}

impl SchedulerClient {
    /// Finds the scheduler: at `--control`, or by the name of its framework. Waits for one that is starting.
    pub(crate) async fn find(args: &SchedulerArgs) -> Result<Self, Failure> {
        Self::find_within(args, STARTUP_TIMEOUT).await
    }

    /// Like [`Self::find`], but fails at once if the masters do not know the framework.
    pub(crate) async fn find_registered(args: &SchedulerArgs) -> Result<Self, Failure> {
        Self::find_within(args, Duration::ZERO).await
    }

    async fn find_within(args: &SchedulerArgs, timeout: Duration) -> Result<Self, Failure> {
        let (route, distrust_reason) = match args.control_address() {
            Some(address) => (Route::Control(address.to_owned()), None),
            None => locate(args, timeout).await?,
        };
        let args = args.clone();
        Ok(Self {
            args,
            route,
            distrust_reason,
        })
    }

    /// Returns true if a GET request failed because the caller has lost its access, so that a retry cannot help.
    pub(crate) async fn is_denied(&self, failure: &Failure) -> bool {
        if failure.kind != FailureKind::Rejected || matches!(self.route, Route::Control(_)) {
            return failure.kind == FailureKind::Rejected;
        }
        // The masters also reject requests for a framework that is being replaced.
        match self.args.cluster.whoami().await {
            Ok(caller) => !caller.grants.has(Right::List) && !caller.grants.has(Right::Run),
            Err(failure) => failure.kind == FailureKind::Rejected,
        }
    }

    /// Sends a request. An empty response body becomes null.
    pub(crate) async fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        self.request_with_timeout(REQUEST_TIMEOUT, method, path, body).await
    }

    /// Sends a request, and parses the response.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, Failure> {
        decode(self.request(method, path, body).await?)
    }

    #[cfg(feature = "services")]
    pub(crate) fn scheduler(&self) -> &SchedulerArgs {
        &self.args
    }

    /// Sends a request with a custom timeout.
    pub(crate) async fn request_with_timeout(
        &self,
        timeout: Duration,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        self.exchange(timeout, method, path, body.map(Body::Json)).await?.json()
    }

    /// Sends a request with a binary body. It fails only if the scheduler does not respond.
    #[cfg(any(feature = "jobs", feature = "services"))]
    pub(crate) async fn request_bytes(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Response, Failure> {
        self.exchange(REQUEST_TIMEOUT, method, path, body.map(Body::Bytes))
            .await
    }

    async fn exchange(
        &self,
        timeout: Duration,
        method: &str,
        path: &str,
        body: Option<Body>,
    ) -> Result<Response, Failure> {
        let response = self.attempt(timeout, method, path, body).await;
        response.map_err(|failure| unconfirmed(method, failure))
    }

    /// Sends a request once, unless it is a GET. After [`FailureKind::Unreachable`], it may have taken effect.
    async fn attempt(
        &self,
        timeout: Duration,
        method: &str,
        path: &str,
        body: Option<Body>,
    ) -> Result<Response, Failure> {
        if let (Some(distrust_reason), Some(_)) = (&self.distrust_reason, &body) {
            return Err(Failure::rejected(distrust_reason));
        }
        let path = &with_author(method, path);
        let (status, body) = match &self.route {
            Route::Masters(operator, framework) => {
                let mut operator = operator.lock().await;
                match request_through_masters(&mut operator, framework, timeout, method, path, body.as_ref()).await {
                    // A standby scheduler may be taking over. A GET request is safe to repeat.
                    Ok(Err(_)) | Err(CallError::Rejected(_)) if method == "GET" => {
                        self.relocate_and_get(timeout, path).await?
                    }
                    Err(error) if method != "GET" && !error.is_rejection() => return Err(Failure::unreachable(error)),
                    response => response.or_fail(&self.args.cluster)?.map_err(Failure::unreachable)?,
                }
            }
            Route::Control(address) => {
                self.request_control_port(address, timeout, method, path, body.as_ref())
                    .await?
            }
        };
        let request = format!("{method} {path}");
        Ok(Response { request, status, body })
    }

    /// Locates the scheduler again and repeats a GET request.
    async fn relocate_and_get(&self, timeout: Duration, path: &str) -> Result<(u16, Vec<u8>), Failure> {
        let as_unreachable = |failure: Failure| match failure.kind {
            FailureKind::NotFound => Failure::unreachable(failure.message),
            _ => failure,
        };
        match locate(&self.args, FAILOVER_TIMEOUT).await.map_err(as_unreachable)?.0 {
            Route::Masters(operator, framework) => {
                let mut operator = operator.into_inner();
                let response = request_through_masters(&mut operator, &framework, timeout, "GET", path, None).await;
                response.or_fail(&self.args.cluster)?.map_err(Failure::unreachable)
            }
            Route::Control(address) => self.request_control_port(&address, timeout, "GET", path, None).await,
        }
    }

    async fn request_control_port(
        &self,
        address: &str,
        timeout: Duration,
        method: &str,
        path: &str,
        body: Option<&Body>,
    ) -> Result<(u16, Vec<u8>), Failure> {
        // The port may belong to another cluster than the current context.
        let withholds_token = self.args.control_address().is_some() && self.args.cluster.is_implicitly_remote();
        let credential = self.args.cluster.master.credential().ok().flatten();
        let token = credential.map(|credential| credential.token());
        let send = async |target: &str| {
            let request = || build_request(timeout, target, method, path, body);
            match token.as_deref() {
                // A server on another host must not redirect the token to a local port.
                Some(token) if is_loopback(address) && is_loopback(target) && !withholds_token => {
                    send_request(request().token(token)).await
                }
                Some(token) => match self.send_over_tls(token, &request).await {
                    Err(ClientError::NoTls) => send_request(request()).await,
                    // Some paths need no token, but a body may hold passwords.
                    Err(error @ ClientError::Insecure(_)) if body.is_none() || withholds_token => {
                        match send_request(request()).await {
                            Ok((401, _)) if !withholds_token => Err(error),
                            response => response,
                        }
                    }
                    response => response,
                },
                None => send_request(request()).await,
            }
        };
        let mut response = send(address).await;
        if let Ok((307 | 503, reply)) = &response
            && let Ok(reply) = serde_json::from_slice::<Value>(reply)
            && let Some(active) = reply["active"].as_str()
        {
            // A standby names the active scheduler: with 503 for `/health`, and otherwise in a redirect.
            response = send(active).await;
        }
        if withholds_token && matches!(response, Ok((401, _))) {
            let text =
                format!("the scheduler at {address} needs a token; name the context of its cluster with --context");
            return Err(Failure::rejected(text));
        }
        response.map_err(|error| match error {
            ClientError::Insecure(reason) => Failure::rejected(format!(
                "{reason}; use the masters instead of --control, or name the scheduler's principal with --framework"
            )),
            error => Failure::unreachable(format!("the scheduler at {address} does not respond ({error})")),
        })
    }

    /// Sends the token only to a scheduler that [may get it](scheduler_choice::may_get_token), by its certificate.
    async fn send_over_tls(&self, token: &str, request: &impl Fn() -> Request) -> Result<(u16, Vec<u8>), ClientError> {
        let pin = credentials::pin(token).ok_or(ClientError::NoTls)?;
        let trusting = |principal: &str| {
            let connector = Connector::to_scheduler(pin, &[principal]);
            request().over(Some(connector)).token(token)
        };
        let response = send_request(trusting(&self.args.framework)).await;
        if matches!(response, Err(ClientError::Insecure(_)))
            && let Ok(caller) = self.args.cluster.whoami().await
        {
            return send_request(trusting(caller.name())).await;
        }
        response
    }
}

/// Finds a scheduler by the name or id of its framework. Waits for `timeout`, and longer if the masters know the framework.
///
/// Also returns the reason to distrust it, if any.
async fn locate(args: &SchedulerArgs, timeout: Duration) -> Result<(Route, Option<String>), Failure> {
    let mut operator = args.cluster.operator();
    let mut caller = None;
    // Both timers start at a response of the masters, so that the wait for a leader is not included.
    let (mut first_response, mut subscribed) = (None, None);
    let (framework, distrust_reason) = loop {
        let mut candidates = operator.get_frameworks().await.or_fail(&args.cluster)?.frameworks;
        candidates.retain(|framework| scheduler_choice::is_named(framework, &args.framework));
        if caller.is_none() && scheduler_choice::depends_on_caller(&candidates) {
            caller = Some(args.cluster.whoami().await?);
        }
        let timeout = match candidates.iter().map(|framework| framework.recovered).max() {
            Some(true) => timeout.max(FAILOVER_TIMEOUT),
            Some(false) => timeout.max(STARTUP_TIMEOUT),
            None => timeout,
        };
        let choice = scheduler_choice::choose(&candidates, &args.framework, caller.as_ref())?;
        let since = |start: &mut Option<Instant>| start.get_or_insert_with(Instant::now).elapsed();
        match choice.filter(|choice| choice.framework.connected) {
            Some(choice) if choice.framework.takes_requests() || since(&mut subscribed) >= ANNOUNCEMENT_TIMEOUT => {
                break (choice.framework.clone(), choice.distrust_reason);
            }
            None if since(&mut first_response) >= timeout => {
                return Err(no_scheduler_failure(args, !candidates.is_empty()).await);
            }
            _ => tokio::time::sleep(INTERVAL).await,
        }
    };
    let info = &framework.framework_info;
    if let Some(id) = info.id.clone().filter(|_| framework.takes_requests()) {
        return Ok((Route::Masters(Mutex::new(operator), id), distrust_reason));
    }
    // An older scheduler is reachable only at its control port.
    let Some(address) = info.webui_url.as_deref().and_then(|url| url.strip_prefix("http://")) else {
        return Err(no_scheduler_failure(args, true).await);
    };
    let address = address.trim_end_matches('/');
    if caller.as_ref().is_some_and(|caller| caller.closed)
        && !scheduler_choice::may_get_token(&framework, caller.as_ref())
    {
        let text = format!(
            "the scheduler `{}` of {} accepts requests only at its own port, where it could read your token; to use it anyway, add \
             --control {}",
            args.framework,
            info.principal(),
            shell_word(address)
        );
        return Err(Failure::rejected(text));
    }
    Ok((Route::Control(address.to_owned()), distrust_reason))
}

/// Builds the failure for when no scheduler is connected. A scheduler that serves only other roles is hidden from the
/// caller.
async fn no_scheduler_failure(args: &SchedulerArgs, is_registered: bool) -> Failure {
    let text = match args.cluster.whoami().await {
        Ok(caller) if !is_registered && !caller.grants.may_all(Right::List) => {
            scheduler_choice::unserved_roles_message(&caller, &args.framework, None)
        }
        // Only the principal that registered the framework can subscribe to it again.
        _ if is_registered => format!(
            "no scheduler of the framework `{}` is connected to {}; restart `{}` with its own credential and flags, or \
             name its address with --control",
            args.framework, args.cluster.master, args.program,
        ),
        _ => {
            let is_default = args.program.rsplit(' ').next() == Some(&args.framework);
            let name = (!is_default).then(|| format!(" --name {}", shell_word(&args.framework)));
            format!(
                "no scheduler of the framework `{}` is connected to {masters}; `{} --master {}{}` starts one, and --control names its \
                 address",
                args.framework,
                args.program,
                shell_word(&args.cluster.master.to_string()),
                name.unwrap_or_default(),
                masters = args.cluster.master,
            )
        }
    };
    Failure::not_found(text)
}

/// Warns that a request without a response may have taken effect. Repeating it could start a second run of a job.
fn unconfirmed(method: &str, failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::Unreachable if method != "GET" => Failure::unreachable(format!(
            "{failure}\nthe request was not confirmed, but may have taken effect; check that before you repeat it"
        )),
        _ => failure,
    }
}

/// The inner error is the reason why the scheduler has not responded to the masters.
async fn request_through_masters(
    operator: &mut OperatorClient,
    framework: &FrameworkId,
    timeout: Duration,
    method: &str,
    path: &str,
    body: Option<&Body>,
) -> Result<Result<(u16, Vec<u8>), String>, CallError> {
    let request = call::Ask {
        framework_id: framework.clone(),
        method: method.to_owned(),
        path: path.to_owned(),
        body: body.map(|body| match body {
            Body::Json(value) => value.to_string().into_bytes(),
            Body::Bytes(bytes) => bytes.clone(),
        }),
        ..call::Ask::default()
    };
    let reply = operator.forward(request, timeout).await?;
    Ok(reply.map(|reply| {
        let status = u16::try_from(reply.status).unwrap_or_default();
        (status, reply.body.unwrap_or_default())
    }))
}

fn is_loopback(address: &str) -> bool {
    let address = address.replacen("localhost:", "127.0.0.1:", 1);
    address
        .parse()
        .is_ok_and(|address: SocketAddr| address.ip().is_loopback())
}

/// Adds the author to the path of a request that changes a service.
fn with_author(method: &str, path: &str) -> String {
    let author = author().filter(|_| matches!(method, "PUT" | "POST") && path.starts_with("/v1/services/"));
    match author {
        Some(author) => format!("{path}{}by={author}", if path.contains('?') { '&' } else { '?' }),
        None => path.to_owned(),
    }
}

/// Returns the author of a change as `USER@HOST`.
fn author() -> Option<String> {
    let author = format!("{}@{}", platform::user_name()?, proffer_sdk::host_name());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._-".contains(c);
    author.chars().all(is_plain).then_some(author)
}

fn build_request(timeout: Duration, address: &str, method: &str, path: &str, body: Option<&Body>) -> Request {
    let request = Request::new(method, address, path)
        .within(timeout)
        .body_limit(RESPONSE_BYTES_MAX);
    match body {
        Some(Body::Json(value)) => request.json(value),
        Some(Body::Bytes(bytes)) => request.bytes(bytes.clone()),
        None => request,
    }
}

async fn send_request(request: Request) -> Result<(u16, Vec<u8>), ClientError> {
    let reply = request.send().await?;
    Ok((reply.status.as_u16(), reply.body.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_get_a_token_without_tls() {
        for address in ["127.0.0.1:80", "localhost:80", "[::1]:80"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["127.example.org:80", "localhost:80@example.org", "10.0.0.1:80"] {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
