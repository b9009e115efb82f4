//! One repository at one registry (distribution-spec): who asks it, how long it is waited for, and what it answers.

mod challenge;
mod hosts;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode, Uri};
use serde::Deserialize;

use self::challenge::Challenge;
pub(crate) use self::hosts::{Host, Hosts};
use crate::checksum::{self, Checksum};
use crate::login::Login;
use crate::manifest;
use crate::name::DEFAULT_HOST;
use crate::transport::{self, Answer, Connections, Proxies, Settings};

/// How often a connection that breaks is tried without a byte of progress.
const ATTEMPTS_MAX: u32 = 5;
/// The first pause where a registry says that it is busy, but not for how long.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const TOKEN_BYTES_MAX: usize = 1 << 20;

/// Why a registry does not give what it is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    /// It does not have it; the text is its own.
    Missing(String),
    /// It does not give it to us.
    Denied,
    /// It allows no more for now, or is overloaded.
    Busy(String),
    /// It cannot be reached.
    Broken(String),
    /// Its certificate is not trusted.
    Untrusted,
    /// Something else, which will not change.
    Refused(String),
}

impl Problem {
    /// Whether it has to do with the moment, and not with what is asked for.
    pub(crate) fn will_pass(&self) -> bool {
        matches!(self, Problem::Busy(_) | Problem::Broken(_) | Problem::Untrusted)
    }

    /// For people.
    pub(crate) fn said_by(&self, registry: &Registry) -> String {
        let host = &registry.host;
        match (self, &registry.login) {
            (Problem::Missing(code), _) if code != "NAME_UNKNOWN" => format!("{host} has no such tag"),
            (Problem::Denied, Some(login)) => {
                format!(
                    "{host} has no such repository, or refuses it to its user {:?}",
                    login.user
                )
            }
            (Problem::Missing(_) | Problem::Denied, _) => format!("{host} has no such repository, or it needs a login"),
            (Problem::Busy(text), _) if text.starts_with("429") => {
                format!("{host} allows no more pulls for now ({text})")
            }
            (Problem::Busy(text), _) => format!("{host} is overloaded ({text})"),
            (Problem::Broken(text), _) => format!("{host} cannot be reached: {text}"),
            (Problem::Untrusted, _) => format!("certificate of {host} is not trusted; name its CA in --registries"),
            (Problem::Refused(text), _) => format!("{host} {text}"),
        }
    }
}

impl From<transport::Error> for Problem {
    fn from(error: transport::Error) -> Self {
        match error {
            transport::Error::Broken(text) => Problem::Broken(text),
            transport::Error::Untrusted(_) => Problem::Untrusted,
            transport::Error::Refused(text) | transport::Error::Plain(text) => Problem::Refused(text),
        }
    }
}

/// A manifest, whose digest is that of its bytes.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) bytes: Vec<u8>,
    pub(crate) digest: Checksum,
}

/// A repository at a registry, or at a mirror of it.
#[derive(Debug)]
pub(crate) struct Registry {
    pub(crate) host: String,
    repository: String,
    /// `https://host:port`.
    base: Mutex<String>,
    settings: Settings,
    login: Option<Login>,
    /// What is shown with each request.
    authorization: Mutex<Option<HeaderValue>>,
    connections: Connections,
    /// How long to wait for a busy one; not at all for a mirror, after which comes another.
    patience: Duration,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Complaints {
    errors: Vec<Complaint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Complaint {
    code: String,
    message: String,
}

impl Registry {
    pub(crate) fn new(
        (name, host): (&str, &Host),
        repository: String,
        login: Option<Login>,
        settings: &Settings,
        patience: Duration,
    ) -> Result<Self, Problem> {
        let (scheme, authority) = match name.split_once("://") {
            Some((scheme, authority)) => (scheme, authority.trim_end_matches('/')),
            None => (if host.plain { "http" } else { "https" }, name),
        };
        let server = match authority {
            DEFAULT_HOST => "registry-1.docker.io",
            other => other,
        };
        let mut settings = settings.clone();
        settings.added_ca_file.clone_from(&host.ca);
        if let Some(proxy) = &host.proxy {
            let proxy = proxy.parse();
            let proxy =
                proxy.map_err(|problem| Problem::Refused(format!("--registries: proxy of {name}: {problem}")))?;
            settings.proxies = Proxies::always(proxy);
        }
        Ok(Registry {
            host: authority.to_owned(),
            repository,
            base: Mutex::new(format!("{scheme}://{server}")),
            settings,
            login,
            authorization: Mutex::default(),
            connections: Connections::default(),
            patience,
        })
    }

    /// The digest that a tag has now, where the registry says so.
    pub(crate) async fn digest(&self, reference: &str) -> Result<Option<Checksum>, Problem> {
        let answer = self.manifest_request(Method::HEAD, reference).await?;
        let digest = answer.response.headers().get("docker-content-digest");
        Ok(digest.and_then(|digest| digest.to_str().ok()?.parse().ok()))
    }

    pub(crate) async fn manifest(&self, reference: &str) -> Result<Found, Problem> {
        let answer = self.manifest_request(Method::GET, reference).await?;
        self.whole(answer).await
    }

    /// A short blob.
    pub(crate) async fn document(&self, digest: &Checksum) -> Result<Found, Problem> {
        let answer = self.blob(digest, &[], 0).await?;
        self.whole(answer).await
    }

    /// The body of a blob from an offset on; the server may begin anew. Foreign layers are at their own addresses.
    pub(crate) async fn blob(&self, digest: &Checksum, urls: &[String], offset: u64) -> Result<Answer, Problem> {
        let mut headers = HeaderMap::new();
        if offset > 0 {
            let range = HeaderValue::try_from(format!("bytes={offset}-"));
            headers.extend(range.ok().map(|range| (header::RANGE, range)));
        }
        if let Some(url) = urls.first() {
            let url = transport::address(url).map_err(Problem::Refused)?;
            let answer = self.connections.ask(&self.settings, &Method::GET, &url, &headers, true);
            let answer = answer.await.map_err(Problem::from)?;
            return match answer.response.status() {
                status if status.is_success() => Ok(answer),
                status => Err(Problem::Refused(format!("{url} answers {status}"))),
            };
        }
        self.ask(Method::GET, &format!("blobs/{digest}"), &headers).await
    }

    /// How long the server may be silent.
    pub(crate) fn stall(&self) -> Duration {
        self.settings.stall
    }

    /// How long to wait before what broke is tried again; none when it was tried often enough.
    pub(crate) fn pause(&self, failures: u32) -> Option<Duration> {
        let most = if self.patience.is_zero() { 1 } else { ATTEMPTS_MAX };
        (failures < most).then(|| self.settings.pause * 4_u32.pow(failures.saturating_sub(1)))
    }

    /// Keeps the connection of an answer that was read to its end.
    pub(crate) fn keep(&self, answer: Answer) {
        self.connections.keep(answer);
    }

    async fn manifest_request(&self, method: Method, reference: &str) -> Result<Answer, Problem> {
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(manifest::ACCEPTED))]);
        self.ask(method, &format!("manifests/{reference}"), &headers).await
    }

    async fn whole(&self, answer: Answer) -> Result<Found, Problem> {
        let bytes = self.connections.whole(&self.settings, answer, manifest::BYTES_MAX);
        let bytes = bytes.await.map_err(Problem::from)?;
        let digest = checksum::of(&bytes);
        Ok(Found { bytes, digest })
    }

    /// Asks until there is an answer that stays.
    async fn ask(&self, method: Method, path: &str, headers: &HeaderMap) -> Result<Answer, Problem> {
        let (began, mut failures, mut has_logged_in) = (Instant::now(), 0, false);
        loop {
            let mut headers = headers.clone();
            if let Some(authorization) = lock(&self.authorization).clone() {
                headers.insert(header::AUTHORIZATION, authorization);
            }
            let url = format!("{}/v2/{}/{path}", lock(&self.base), self.repository);
            let url: Uri = url
                .parse()
                .map_err(|error| Problem::Refused(format!("{url}: {error}")))?;
            let asked = self.connections.ask(&self.settings, &method, &url, &headers, true);
            let answer = match asked.await {
                Ok(answer) => answer,
                Err(transport::Error::Plain(_)) if self.become_plain() => continue,
                Err(transport::Error::Broken(text)) => {
                    failures += 1;
                    let pause = self.pause(failures).ok_or(Problem::Broken(text))?;
                    tokio::time::sleep(pause).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let status = answer.response.status();
            match status {
                status if status.is_success() => return Ok(answer),
                StatusCode::UNAUTHORIZED if !has_logged_in => {
                    has_logged_in = true;
                    let asked_for = answer.response.headers().clone();
                    // Read to its end, so that the connection can be used again.
                    let _ = self.connections.whole(&self.settings, answer, TOKEN_BYTES_MAX).await;
                    self.log_in(&asked_for).await?;
                }
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(Problem::Denied),
                StatusCode::NOT_FOUND => return Err(Problem::Missing(self.complaint(answer).await.code)),
                StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => {
                    self.wait(status, answer.response.headers(), began, &mut failures)
                        .await?;
                }
                status if status.is_server_error() => {
                    self.wait(status, answer.response.headers(), began, &mut failures)
                        .await?;
                }
                status => {
                    let said = self.complaint(answer).await;
                    return Err(Problem::Refused(
                        format!("answers {status} {}", said.message).trim_end().to_owned(),
                    ));
                }
            }
        }
    }

    /// Waits as long as the registry says, if that is not too long.
    async fn wait(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        began: Instant,
        failures: &mut u32,
    ) -> Result<(), Problem> {
        *failures += 1;
        let named = headers.get(header::RETRY_AFTER).and_then(|after| after.to_str().ok());
        let named = named.and_then(|after| match after.trim().parse() {
            Ok(seconds) => Some(Duration::from_secs(seconds)),
            Err(_) => {
                let at = httpdate::parse_http_date(after).ok()?;
                Some(at.duration_since(SystemTime::now()).unwrap_or_default())
            }
        });
        // Many agents are not to come back in the same moment.
        let chance = Duration::from_millis(u64::from(std::process::id()) % 250);
        let pause = named.unwrap_or_else(|| BUSY_PAUSE * 4_u32.pow((*failures - 1).min(6)) + chance);
        if began.elapsed().saturating_add(pause) > self.patience {
            let again = named.map_or_else(String::new, |pause| format!(", again in {} s", pause.as_secs()));
            return Err(Problem::Busy(format!("{}{again}", status.as_u16())));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// A registry of this machine may speak plain HTTP without being named.
    fn become_plain(&self) -> bool {
        let mut base = lock(&self.base);
        let plain = base.strip_prefix("https://").filter(|host| is_local(host));
        match plain.map(|host| format!("http://{host}")) {
            Some(plain) => {
                *base = plain;
                true
            }
            None => false,
        }
    }

    async fn log_in(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let value = match (challenge::of(headers), &self.login) {
            (Some(Challenge::Basic), Some(login)) => login.basic(),
            (Some(Challenge::Bearer { realm, service, scope }), _) => {
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                format!("Bearer {}", self.token(&realm, service.as_deref(), &scope).await?)
            }
            _ => return Err(Problem::Denied),
        };
        let value = HeaderValue::try_from(value);
        let mut value = value.map_err(|_| Problem::Refused("gives a token that is no text".into()))?;
        value.set_sensitive(true);
        *lock(&self.authorization) = Some(value);
        Ok(())
    }

    async fn token(&self, realm: &str, service: Option<&str>, scope: &str) -> Result<String, Problem> {
        let separator = if realm.contains('?') { '&' } else { '?' };
        let service = service.map_or_else(String::new, |service| format!("service={}&", escaped(service)));
        let url = format!("{realm}{separator}{service}scope={}", escaped(scope));
        let refused = |problem: String| Problem::Refused(format!("sends to {realm} for a token, which {problem}"));
        let url = transport::address(&url).map_err(refused)?;
        if url.scheme_str() != Some("https") && lock(&self.base).starts_with("https:") {
            return Err(refused("is not encrypted".into()));
        }
        let mut headers = HeaderMap::new();
        if let Some(login) = self
            .login
            .as_ref()
            .and_then(|login| HeaderValue::try_from(login.basic()).ok())
        {
            headers.insert(header::AUTHORIZATION, login);
        }
        let mut failures = 0;
        let answer = loop {
            match self
                .connections
                .ask(&self.settings, &Method::GET, &url, &headers, false)
                .await
            {
                Err(transport::Error::Broken(text)) => {
                    failures += 1;
                    tokio::time::sleep(self.pause(failures).ok_or(Problem::Broken(text))?).await;
                }
                answer => break answer.map_err(Problem::from)?,
            }
        };
        match answer.response.status() {
            status if status.is_success() => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(Problem::Denied),
            StatusCode::TOO_MANY_REQUESTS => return Err(Problem::Busy("429".into())),
            status => return Err(refused(format!("answers {status}"))),
        }
        let bytes = self.connections.whole(&self.settings, answer, TOKEN_BYTES_MAX);
        let token: Option<Token> = serde_json::from_slice(&bytes.await.map_err(Problem::from)?).ok();
        let token = token.and_then(|answer| answer.token.or(answer.access_token));
        token.ok_or_else(|| refused("gives none".into()))
    }

    /// What the registry says is wrong.
    async fn complaint(&self, answer: Answer) -> Complaint {
        let bytes = self.connections.whole(&self.settings, answer, TOKEN_BYTES_MAX).await;
        let said: Complaints = serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default();
        let mut said = said.errors.into_iter().next().unwrap_or_default();
        said.message = said.message.chars().take(200).collect();
        said
    }
}

fn is_local(authority: &str) -> bool {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// For a query.
fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'/' | b':');
    text.bytes()
        .map(|byte| match plain(byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        })
        .collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
