//! A client for one repository of a registry (distribution-spec), with mirrors and retries.
//!
//! A retry repeats every step of a request: running the credential helper, fetching a token, sending the request, and
//! reading the body unless it is a layer. Credentials are sent only to the registry and to the token server that the
//! registry names.

mod authorize;
mod challenge;
mod error;
mod hosts;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use proffer_http::pool::Origin;
use serde::Deserialize;

use self::authorize::{Authorization, denied};
pub(crate) use self::error::RegistryError;
pub(crate) use self::hosts::Hosts;
use crate::checksum::{self, Checksum};
use crate::credentials::{Credentials, DockerConfig, Login};
use crate::manifest;
use crate::name::{DEFAULT_HOST, Name};
use crate::progress::Progress;
use crate::transport::{self, Download, Downloader, Proxies, Settings};

/// The limit on consecutive failures of a connection or a credential helper.
const ATTEMPTS_MAX: u32 = 5;
/// The minimum and maximum backoff for a busy server that sends no `Retry-After`.
const BUSY_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// The total timeout per registry for resolving the tag of a cached image, including retries.
const TAG_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which no further retry of that tag resolution starts.
const TAG_CHECK_RETRY_TIME: Duration = Duration::from_secs(2);
/// The size limit of a token or error response.
const SHORT_BODY_BYTES_MAX: usize = 1 << 20;

/// A manifest or configuration, with the digest of its bytes.
#[derive(Debug)]
pub(crate) struct RegistryDocument {
    pub(crate) bytes: Vec<u8>,
    pub(crate) digest: Checksum,
}

/// The settings that the registry clients of one pull share.
#[derive(Debug)]
pub(crate) struct ClientContext<'a> {
    pub(crate) hosts: &'a Hosts,
    pub(crate) docker_config: &'a DockerConfig,
    pub(crate) settings: &'a Settings,
    /// How long a busy registry is retried.
    pub(crate) retry_time: Duration,
    pub(crate) progress: &'a Arc<Progress>,
}

/// A client for one repository at a registry or a mirror.
#[derive(Debug)]
pub(crate) struct Registry {
    /// The configured name, which may include a path.
    name: String,
    repository: String,
    /// The URL prefix before `/v2/`, such as `https://host:port`.
    base: Mutex<String>,
    retry_delay: Duration,
    credentials: Credentials,
    authorization: Mutex<Option<Authorization>>,
    downloader: Downloader,
    /// How long to retry while the server is busy. `None` for a mirror, which is never retried.
    retry_time: Option<Duration>,
    progress: Arc<Progress>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    errors: Vec<ErrorDetail>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorDetail {
    code: String,
    message: String,
}

impl ClientContext<'_> {
    /// Returns a client for each mirror of the image's registry, followed by one for the registry itself. The task's
    /// login is never sent to a mirror.
    pub(crate) fn sources(&self, name: &Name, task_login: Option<&Login>) -> Result<Vec<Registry>, String> {
        let host = name.host(self.hosts.default_host());
        let repository = name.repository(host);
        let mut sources = Vec::new();
        for mirror in &self.hosts.get(host).mirrors {
            sources.extend(self.clients(mirror, &repository, None, None)?);
        }
        sources.extend(self.clients(host, &repository, task_login, Some(self.retry_time))?);
        Ok(sources)
    }

    /// Returns the clients for `[SCHEME://]HOST[/PATH]`. Harbor and ECR serve a path as `/v2/PATH/NAME`, but Nexus and
    /// reverse proxies serve it as `/PATH/v2/NAME`. So a mirror with a path gets one client for each URL layout.
    fn clients(
        &self,
        address: &str,
        repository: &str,
        task_login: Option<&Login>,
        retry_time: Option<Duration>,
    ) -> Result<Vec<Registry>, String> {
        let (scheme, name) = address.split_once("://").map_or((None, address), |(a, b)| (Some(a), b));
        let name = name.trim_end_matches('/');
        let (authority, path) = name.split_once('/').unwrap_or((name, ""));
        let host = self.hosts.get(name);
        let scheme = scheme.unwrap_or(if host.plain { "http" } else { "https" });
        let base = match authority {
            DEFAULT_HOST => format!("{scheme}://registry-1.docker.io"),
            other => format!("{scheme}://{other}"),
        };
        let mut settings = self.settings.clone();
        settings.added_ca_file = host.ca;
        if let Some(proxy) = host.proxy {
            let proxy = proxy.parse();
            let proxy = proxy.map_err(|problem| format!("--registries: proxy of {name}: {problem}"))?;
            settings.proxies = Proxies::always(proxy);
        }
        let full = format!("{path}/{repository}");
        let (prefixed, is_ambiguous) = match (path, full.strip_prefix("v2/")) {
            ("", _) => (repository, false),
            (_, Some(prefixed)) => (prefixed, false),
            (_, None) => (full.as_str(), true),
        };
        let credentials = match task_login {
            Some(task_login) => task_login.clone().into(),
            None => self.docker_config.credentials(authority, prefixed)?,
        };
        let below_path = is_ambiguous.then(|| (format!("{base}/{path}"), repository));
        let client = |(base, repository): (String, &str)| Registry {
            name: name.to_owned(),
            repository: repository.to_owned(),
            base: Mutex::new(base),
            retry_delay: settings.retry_delay,
            credentials: credentials.clone(),
            authorization: Mutex::default(),
            downloader: Downloader::new(&settings),
            retry_time,
            progress: Arc::clone(self.progress),
        };
        Ok([(base, prefixed)].into_iter().chain(below_path).map(client).collect())
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl Registry {
    /// Resolves a tag to its current digest. The timeout is short, because the caller can fall back on a cached image.
    pub(crate) async fn resolve(&self, tag: &str) -> Result<Checksum, RegistryError> {
        let attempt = async || {
            match self.request_manifest(Method::HEAD, tag).await {
                Ok(reply) => {
                    let digest = reply.response.headers().get("docker-content-digest");
                    if let Some(digest) = digest.and_then(|digest| digest.to_str().ok()?.parse().ok()) {
                        return Ok(digest);
                    }
                }
                // Not every server supports HEAD, and its errors have no body.
                Err(RegistryError::Rejected(_) | RegistryError::Missing(_) | RegistryError::Denied(_)) => {}
                Err(problem) => return Err(problem),
            }
            let reply = self.request_manifest(Method::GET, tag).await?;
            Ok(read_document(reply).await?.digest)
        };
        let resolved = tokio::time::timeout(TAG_CHECK_TIMEOUT, self.retry(Some(TAG_CHECK_RETRY_TIME), attempt)).await;
        resolved
            .map_err(|_| RegistryError::Unreachable(format!("no response within {} s", TAG_CHECK_TIMEOUT.as_secs())))?
    }

    pub(crate) async fn manifest(&self, reference: &str) -> Result<RegistryDocument, RegistryError> {
        let attempt = async || read_document(self.request_manifest(Method::GET, reference).await?).await;
        self.retry(None, attempt).await
    }

    /// Downloads a small blob into memory.
    pub(crate) async fn document(&self, digest: &Checksum) -> Result<RegistryDocument, RegistryError> {
        let (path, headers) = (format!("blobs/{digest}"), HeaderMap::new());
        let attempt = async || read_document(self.request(Method::GET, &path, &headers).await?).await;
        self.retry(None, attempt).await
    }

    /// Requests a blob from an offset, which the server may ignore. Foreign layers are fetched from their own URLs.
    pub(crate) async fn blob(
        &self,
        digest: &Checksum,
        urls: &[String],
        offset: u64,
    ) -> Result<Download, RegistryError> {
        let mut headers = HeaderMap::new();
        if offset > 0 {
            let range = HeaderValue::try_from(format!("bytes={offset}-"));
            headers.extend(range.ok().map(|range| (header::RANGE, range)));
        }
        let attempt = async || {
            let Some(url) = urls.first() else {
                return self.request(Method::GET, &format!("blobs/{digest}"), &headers).await;
            };
            let url = transport::parse_url(url).map_err(RegistryError::Transport)?;
            let reply = self.downloader.request(&Method::GET, &url, &headers, true);
            check_external_response(reply.await?)
        };
        self.retry(None, attempt).await
    }

    /// Returns the backoff after this many consecutive failures, or `None` to give up.
    pub(crate) fn backoff(&self, failures: u32) -> Option<Duration> {
        let may_retry = self.retry_time.is_some_and(|time| !time.is_zero()) && failures < ATTEMPTS_MAX;
        may_retry.then(|| self.retry_delay * 4_u32.pow(failures.saturating_sub(1)))
    }

    /// Retries an attempt while its error is transient, for at most `limit`.
    async fn retry<T>(
        &self,
        limit: Option<Duration>,
        attempt: impl AsyncFn() -> Result<T, RegistryError>,
    ) -> Result<T, RegistryError> {
        let (started, mut failures, mut backoff) = (Instant::now(), 0, BUSY_BACKOFF.0);
        loop {
            let problem = match attempt().await {
                Ok(done) => return Ok(done),
                Err(problem) => problem,
            };
            let fits = |delay: Duration, time: Duration| started.elapsed().saturating_add(delay) <= time;
            let delay = match &problem {
                RegistryError::Busy { retry_after, .. } => {
                    // Jitter keeps agents from retrying at the same time.
                    let jitter = Duration::from_millis(proffer_identity::random::<1>()[0].into());
                    let delay = retry_after.unwrap_or(backoff + jitter).max(self.retry_delay);
                    (failures, backoff) = (0, BUSY_BACKOFF.1.min(backoff * 2));
                    self.retry_time.is_some_and(|time| fits(delay, time)).then_some(delay)
                }
                RegistryError::Unreachable(_) | RegistryError::Helper(_) => {
                    failures += 1;
                    self.backoff(failures)
                }
                _ => None,
            };
            let Some(delay) = delay.filter(|delay| limit.is_none_or(|limit| fits(*delay, limit))) else {
                return Err(problem);
            };
            self.progress.note_retry(problem.describe(self));
            tokio::time::sleep(delay).await;
        }
    }

    async fn request_manifest(&self, method: Method, reference: &str) -> Result<Download, RegistryError> {
        let headers =
            HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(manifest::ACCEPTED_MEDIA_TYPES))]);
        self.request(method, &format!("manifests/{reference}"), &headers).await
    }

    /// Sends a request without retries. If the registry asks for authentication, logs in once and sends it again.
    async fn request(&self, method: Method, path: &str, headers: &HeaderMap) -> Result<Download, RegistryError> {
        let mut authorization = self.authorization.lock().clone();
        let mut has_logged_in = false;
        loop {
            let mut headers = headers.clone();
            if let Some(authorization) = &authorization {
                headers.insert(header::AUTHORIZATION, authorization.header.clone());
            }
            let url = format!("{}/v2/{}/{path}", self.base.lock(), self.repository);
            let url = transport::parse_url(&url).map_err(RegistryError::Transport)?;
            let reply = match self.downloader.request(&method, &url, &headers, true).await {
                Err(transport::Error::NotTls(_)) if self.fall_back_to_http() => continue,
                reply => reply?,
            };
            if reply.origin != Origin::of(&url) {
                return check_external_response(reply);
            }
            RegistryError::check_busy(&reply)?;
            match (reply.response.status(), challenge::parse(reply.response.headers())) {
                (status, _) if status.is_success() => return Ok(reply),
                (StatusCode::UNAUTHORIZED, Some(challenge)) if !has_logged_in => {
                    has_logged_in = true;
                    // Drain the body, so that the connection can be reused.
                    error_detail(reply).await;
                    authorization = Some(self.authorize(challenge).await?);
                    self.authorization.lock().clone_from(&authorization);
                }
                (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) => {
                    return Err(denied(authorization.and_then(|used| used.login).as_ref()));
                }
                (StatusCode::NOT_FOUND, _) => return Err(RegistryError::Missing(error_detail(reply).await.code)),
                (status, _) => {
                    let text = format!("returned {status} {}", error_detail(reply).await.message);
                    return Err(RegistryError::Rejected(text.trim_end().to_owned()));
                }
            }
        }
    }

    /// Switches to plain HTTP for a registry on loopback, which needs no setting for that.
    fn fall_back_to_http(&self) -> bool {
        let mut base = self.base.lock();
        let Some(rest) = base.strip_prefix("https://").filter(|rest| is_local(rest)) else {
            return false;
        };
        *base = format!("http://{rest}");
        true
    }
}

async fn read_document(reply: Download) -> Result<RegistryDocument, RegistryError> {
    let bytes = reply.read_to_end(manifest::BYTES_MAX).await?;
    let digest = checksum::of(&bytes);
    Ok(RegistryDocument { bytes, digest })
}

async fn error_detail(reply: Download) -> ErrorDetail {
    let bytes = reply.read_to_end(SHORT_BODY_BYTES_MAX).await;
    let body: ErrorBody = serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default();
    let mut detail = body.errors.into_iter().next().unwrap_or_default();
    let printable = detail.message.chars().filter(|letter| !letter.is_control());
    detail.message = printable.take(200).collect();
    detail
}

/// Checks the response of a server that the registry redirected to, such as a blob store. Such a server never gets
/// credentials.
fn check_external_response(reply: Download) -> Result<Download, RegistryError> {
    RegistryError::check_busy(&reply)?;
    let (status, server) = (reply.response.status(), &reply.origin);
    let hint = match status {
        status if status.is_success() => return Ok(reply),
        StatusCode::UNAUTHORIZED => "; the registry's login is not sent to another host",
        _ => "",
    };
    let problem = format!("redirects to {server}, which returned {status}{hint}");
    Err(RegistryError::Rejected(problem))
}

/// Returns true if `HOST[:PORT][/PATH]` is a loopback address.
fn is_local(address: &str) -> bool {
    let authority = address.split('/').next().unwrap_or(address);
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
