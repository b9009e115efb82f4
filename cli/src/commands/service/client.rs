//! Makes requests of a bundled framework's scheduler: through the masters, or at its control port where that is named.

use std::time::Duration;

use proffer_http::client::{ClientError, Request};
use proffer_sdk::CallError;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::proto::v1::FrameworkId;
use proffer_sdk::proto::v1::master::call;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::ServicesArgs;
use crate::exit::{Failure, FailureKind};

/// How long an answer may take.
const DEADLINE: Duration = Duration::from_secs(30);

/// The longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// How long a scheduler may take to find the new leader after an election, or another one to take over.
const ELECTION: Duration = Duration::from_secs(10);

/// How long a scheduler that is starting may take to subscribe.
const STARTUP: Duration = Duration::from_secs(5);

/// How long a subscribed scheduler may take to announce that it accepts requests through the masters. Older ones never do.
const ANNOUNCEMENT: Duration = Duration::from_secs(1);

/// How often it is looked for meanwhile.
const INTERVAL: Duration = Duration::from_millis(100);

/// One scheduler.
#[derive(Debug)]
pub(crate) struct Client {
    args: ServicesArgs,
    way: Way,
}

/// How it is reached.
#[derive(Debug)]
enum Way {
    /// The masters hand requests on to it.
    Masters(Mutex<OperatorClient>, FrameworkId),
    /// At the address of its control port.
    Control(String),
}

impl Client {
    /// Finds the scheduler: at `--control`, or by the name of its framework. Waits for one that is starting.
    pub(crate) async fn find(args: &ServicesArgs) -> Result<Self, Failure> {
        Self::find_within(args, STARTUP).await
    }

    /// The same for a framework that may not exist: fails at once if the masters do not know it.
    pub(crate) async fn find_registered(args: &ServicesArgs) -> Result<Self, Failure> {
        Self::find_within(args, Duration::ZERO).await
    }

    async fn find_within(args: &ServicesArgs, timeout: Duration) -> Result<Self, Failure> {
        let way = match &args.control {
            Some(address) => Way::Control(address.clone()),
            None => look(args, timeout).await?,
        };
        let args = args.clone();
        Ok(Self { args, way })
    }

    /// One request; an answer without a body is null.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        self.ask_within(DEADLINE, method, path, body).await
    }

    /// The same with a time of its own for the answer.
    pub(crate) async fn ask_within(
        &self,
        deadline: Duration,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        let path = &signed(method, path);
        let answered = match &self.way {
            Way::Masters(operator, framework) => {
                let mut operator = operator.lock().await;
                match through_masters(&mut operator, framework, deadline, method, path, body.as_ref()).await {
                    // Another scheduler may be taking over.
                    Err(CallError::Rejected(_)) if method == "GET" => self.again(deadline, path).await?,
                    answered => answered.map_err(|error| self.args.cluster.failure(error))?,
                }
            }
            Way::Control(address) => self.at_control(address, deadline, method, path, body.as_ref()).await?,
        };
        let (status, body) = answered;
        let kind = match status {
            200..300 => return Ok(body),
            400 | 401 | 403 | 409 | 413 => FailureKind::Rejected,
            404 => FailureKind::NotFound,
            _ => FailureKind::Failed,
        };
        let text = body["error"].as_str().map(str::to_owned);
        Err(Failure::new(
            kind,
            text.unwrap_or_else(|| format!("status {status} for {method} {path}")),
        ))
    }

    /// Looks for the scheduler anew, and asks it.
    async fn again(&self, deadline: Duration, path: &str) -> Result<(u16, Value), Failure> {
        let away = |failure: Failure| Failure::new(FailureKind::Unreachable, failure.message);
        match look(&self.args, ELECTION).await.map_err(away)? {
            Way::Masters(operator, framework) => {
                let mut operator = operator.into_inner();
                let answered = through_masters(&mut operator, &framework, deadline, "GET", path, None).await;
                answered.map_err(|error| self.args.cluster.failure(error))
            }
            Way::Control(address) => self.at_control(&address, deadline, "GET", path, None).await,
        }
    }

    async fn at_control(
        &self,
        address: &str,
        deadline: Duration,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(u16, Value), Failure> {
        let ask = async |address: &str| {
            // Nobody else reads what goes to this host.
            let credential = self.args.cluster.master.credential().ok().flatten();
            let credential = credential.filter(|_| is_near(address));
            let token = credential.map(|credential| credential.token());
            request(deadline, address, token.as_deref(), method, path, body).await
        };
        let mut answered = ask(address).await;
        if let Ok((307, answer)) = &answered
            && let Some(active) = answer["active"].as_str()
        {
            // It stands by.
            answered = ask(active).await;
        }
        answered.map_err(|why| {
            let text = format!("the scheduler at {address} does not answer ({why})");
            Failure::new(FailureKind::Unreachable, text)
        })
    }
}

/// Finds a scheduler by the name of its framework. Waits for `timeout`, and longer if the masters know the framework.
async fn look(args: &ServicesArgs, timeout: Duration) -> Result<Way, Failure> {
    let mut operator = args.cluster.operator();
    // Both count from an answer of the masters, so that the wait for a leader is not included.
    let (mut asked, mut subscribed) = (None, None);
    let found = loop {
        let frameworks = operator.get_frameworks().await;
        let mut named = frameworks.map_err(|error| args.cluster.failure(error))?.frameworks;
        named.retain(|framework| framework.framework_info.name == args.framework);
        let timeout = match named.iter().map(|framework| framework.recovered).max() {
            Some(true) => timeout.max(ELECTION),
            Some(false) => timeout.max(STARTUP),
            None => timeout,
        };
        let found = named.into_iter().find(|framework| framework.connected);
        let since = |start: &mut Option<Instant>| start.get_or_insert_with(Instant::now).elapsed();
        let is_over = match &found {
            Some(framework) => framework.takes_requests() || since(&mut subscribed) >= ANNOUNCEMENT,
            None => since(&mut asked) >= timeout,
        };
        if is_over {
            break found;
        }
        tokio::time::sleep(INTERVAL).await;
    };
    let info = found.as_ref().map(|framework| &framework.framework_info);
    if let Some(id) = info.and_then(|info| info.id.clone())
        && found.as_ref().is_some_and(|framework| framework.takes_requests())
    {
        return Ok(Way::Masters(Mutex::new(operator), id));
    }
    // An older scheduler has its control port alone.
    let address = info.and_then(|info| info.webui_url.as_deref());
    let address = address.and_then(|url| url.strip_prefix("http://"));
    let address = address.ok_or_else(|| {
        let text = format!(
            "no scheduler of the framework `{}` is connected to {}; `{}` starts one, and --control names its address",
            args.framework, args.cluster.master, args.program
        );
        Failure::new(FailureKind::NotFound, text)
    })?;
    Ok(Way::Control(address.trim_end_matches('/').to_owned()))
}

async fn through_masters(
    operator: &mut OperatorClient,
    framework: &FrameworkId,
    deadline: Duration,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<(u16, Value), CallError> {
    let ask = call::Ask {
        framework_id: framework.clone(),
        method: method.to_owned(),
        path: path.to_owned(),
        body: body.map(|body| body.to_string().into_bytes()),
        ..call::Ask::default()
    };
    let answer = operator.ask(ask, deadline).await?;
    let (status, body) = (answer.status, answer.body.unwrap_or_default());
    let value = match serde_json::from_slice(&body) {
        Ok(value) => value,
        Err(_) if body.is_empty() => Value::Null,
        Err(_) => json!({ "error": String::from_utf8_lossy(&body) }),
    };
    Ok((u16::try_from(status).unwrap_or_default(), value))
}

fn is_near(address: &str) -> bool {
    let begins = ["127.", "localhost:", "[::1]:"];
    begins.iter().any(|begin| address.starts_with(begin))
}

/// The path of a request, with whoever makes a change of a service.
fn signed(method: &str, path: &str) -> String {
    let author = author().filter(|_| matches!(method, "PUT" | "POST") && path.starts_with("/v1/services/"));
    match author {
        Some(author) => format!("{path}{}by={author}", if path.contains('?') { '&' } else { '?' }),
        None => path.to_owned(),
    }
}

/// The user and the host from which a change comes, as `USER@HOST`.
fn author() -> Option<String> {
    let user = ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()))?;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let author = format!("{user}@{}", host.trim());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._-".contains(c);
    author.chars().all(is_plain).then_some(author)
}

async fn request(
    deadline: Duration,
    address: &str,
    token: Option<&str>,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<(u16, Value), ClientError> {
    let mut request = Request::new(method, address, path)
        .within(deadline)
        .up_to(ANSWER_BYTES_MAX);
    if let Some(token) = token {
        request = request.token(token);
    }
    if let Some(body) = body {
        request = request.json(body);
    }
    let answer = request.send().await?;
    let status = answer.status.as_u16();
    let body = match answer.json() {
        Ok(body) => body,
        Err(_) if answer.body.is_empty() => Value::Null,
        // What comes of the server itself is text.
        Err(_) if status >= 400 => json!({ "error": answer.text() }),
        Err(error) => return Err(error),
    };
    Ok((status, body))
}
