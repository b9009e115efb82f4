//! Requests to HTTP servers, for images and for the artifacts of tasks: connections that are used again, TLS, proxies, redirects.

mod dial;
pub(crate) mod percent;
mod proxy;
mod tls;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use proffer_identity::trust;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;

pub use self::proxy::{Proxies, Proxy};

/// How long a connection may take to stand.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const REDIRECTS_MAX: usize = 10;
/// Where users name a CA, for messages.
const CA_SETTINGS: &str = "--fetch-ca-file, or for a registry in `ca` of --registries";

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Perhaps another time.
    #[error("{0}")]
    Broken(String),
    /// Never.
    #[error("{0}")]
    Refused(String),
    /// The server's certificate is not trusted.
    #[error("{0}")]
    Untrusted(String),
    /// The server does not speak TLS.
    #[error("{0}")]
    Plain(String),
}

/// How servers are asked.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The certificates to trust in place of the host's.
    pub ca_file: Option<PathBuf>,
    /// Further certificates to trust.
    pub added_ca_file: Option<PathBuf>,
    /// How long a server may be silent.
    pub stall: Duration,
    /// How long to wait before it is asked again; four times as long each further time.
    pub pause: Duration,
    /// The proxies.
    pub proxies: Proxies,
}

/// An answer, whose connection lives as long as it does.
#[derive(Debug)]
pub struct Answer {
    /// Its head, and the body to come.
    pub response: Response<Incoming>,
    /// The server that answered, after redirects.
    pub(crate) origin: Origin,
    connection: Connection,
}

/// The scheme, host and port of a URL (RFC 6454). Credentials belong to one origin.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    is_https: bool,
    /// In lower case, and without the brackets of an IPv6 address.
    host: String,
    port: u16,
}

impl Origin {
    pub(crate) fn of(url: &Uri) -> Self {
        let is_https = url.scheme() == Some(&Scheme::HTTPS);
        Origin {
            is_https,
            host: url
                .host()
                .unwrap_or_default()
                .trim_matches(['[', ']'])
                .to_ascii_lowercase(),
            port: url.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
        }
    }
}

/// `host:port`
impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(formatter, "[{}]:{}", self.host, self.port),
            false => write!(formatter, "{}:{}", self.host, self.port),
        }
    }
}

#[derive(Debug)]
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: Driver,
}

#[derive(Debug)]
struct Driver(AbortHandle);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The connections of one piece of work, which are used again.
#[derive(Debug, Default)]
pub struct Connections {
    idle: Mutex<HashMap<Origin, Vec<Connection>>>,
    trust: Mutex<HashMap<Option<PathBuf>, Arc<ClientConfig>>>,
}

impl Connections {
    /// Sends a request and follows redirects; from https to http only if `plain`. `Authorization` goes to no other origin.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask(
        &self,
        settings: &Settings,
        method: &Method,
        url: &Uri,
        headers: &HeaderMap,
        plain: bool,
    ) -> Result<Answer, Error> {
        let (mut url, mut headers) = (url.clone(), headers.clone());
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.send(settings, method, &url, &headers, Bytes::new()).await?;
            let status = answer.response.status();
            if !matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Ok(answer);
            }
            let refused = |problem: String| Error::Refused(format!("{status} without a usable Location: {problem}"));
            let location = answer.response.headers().get(header::LOCATION);
            let location = location.and_then(|location| location.to_str().ok());
            let next = redirected(&url, location.ok_or_else(|| refused("there is none".into()))?).map_err(refused)?;
            if url.scheme_str() == Some("https") && next.scheme_str() == Some("http") && !plain {
                return Err(Error::Refused(format!(
                    "is redirected from https to {}; give a checksum to allow that",
                    without_query(&next.to_string())
                )));
            }
            if Origin::of(&next) != answer.origin {
                headers.remove(header::AUTHORIZATION);
            }
            url = next;
        }
        Err(Error::Refused(format!("is redirected more than {REDIRECTS_MAX} times")))
    }

    /// Posts a form. No redirect is followed, because the form may hold a secret.
    pub(crate) async fn post(&self, settings: &Settings, url: &Uri, form: String) -> Result<Answer, Error> {
        let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
        self.send(settings, &Method::POST, url, &headers, form.into()).await
    }

    /// Reads a short body, and keeps the connection.
    ///
    /// # Errors
    /// It broke, or is longer than it may be.
    pub async fn whole(&self, settings: &Settings, mut answer: Answer, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while let Some(data) = answer.next(settings.stall).await? {
            if bytes.len() + data.len() > bytes_max {
                return Err(Error::Refused(format!("the answer is longer than {bytes_max} bytes")));
            }
            bytes.extend_from_slice(&data);
        }
        self.keep(answer);
        Ok(bytes)
    }

    /// Keeps the connection of an answer that was read to its end.
    pub fn keep(&self, answer: Answer) {
        let mut idle = lock(&self.idle);
        idle.entry(answer.origin).or_default().push(answer.connection);
    }

    async fn send(
        &self,
        settings: &Settings,
        method: &Method,
        url: &Uri,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Answer, Error> {
        let authority = url.authority();
        let authority = authority.ok_or_else(|| Error::Refused("the URL names no host".into()))?;
        let origin = Origin::of(url);
        let proxy = settings.proxies.to(&origin.host, origin.port, origin.is_https);
        // The proxy reads an unencrypted request. An encrypted one goes through a tunnel, and must not carry the proxy's login.
        let forwarder = proxy.filter(|_| !origin.is_https);
        let target = match forwarder {
            Some(_) => url.to_string(),
            None => url.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
        };
        let request = || {
            let mut request = Request::builder()
                .method(method.clone())
                .uri(&target)
                .header(header::HOST, authority.as_str())
                .header(header::USER_AGENT, concat!("proffer-agent/", env!("CARGO_PKG_VERSION")))
                .header(header::ACCEPT, "*/*")
                // The bytes as they are: their checksum is asked for.
                .header(header::ACCEPT_ENCODING, "identity");
            if let Some(login) = forwarder.and_then(|proxy| proxy.authorization.as_ref()) {
                request = request.header(header::PROXY_AUTHORIZATION, login);
            }
            let request = request.body(Full::new(body.clone()));
            let mut request = request.map_err(|error| Error::Refused(error.to_string()))?;
            for (name, value) in headers {
                request.headers_mut().insert(name, value.clone());
            }
            Ok::<_, Error>(request)
        };
        let kept = lock(&self.idle).get_mut(&origin).and_then(Vec::pop);
        if let Some(mut kept) = kept
            && kept.sender.ready().await.is_ok()
            // The server may have closed it meanwhile.
            && let Ok(answer) = exchange(kept, request()?, settings.stall, &origin).await
        {
            return Ok(answer);
        }
        let connection = self.connect(settings, &origin, proxy).await?;
        let answer = exchange(connection, request()?, settings.stall, &origin).await?;
        forwarder.map_or(Ok(()), |proxy| proxy.check_login(answer.response.status()))?;
        Ok(answer)
    }

    async fn connect(&self, settings: &Settings, origin: &Origin, proxy: Option<&Proxy>) -> Result<Connection, Error> {
        let (host, port, step) = match proxy {
            Some(proxy) => (
                &proxy.host,
                proxy.port,
                format!("cannot connect through the proxy {proxy}"),
            ),
            None => (&origin.host, origin.port, "cannot connect".to_owned()),
        };
        let connect = async {
            let stream = dial::connect(host, port).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        };
        let stream = in_time(CONNECT_TIMEOUT, connect).await;
        let mut stream = stream.map_err(|error| broken(&step, &error))?;
        if !origin.is_https {
            return handshake(TokioIo::new(stream)).await;
        }
        if let Some(proxy) = proxy {
            let status = in_time(CONNECT_TIMEOUT, proxy.open_tunnel(&mut stream, origin)).await;
            let status = status.map_err(|error| broken(&step, &error))?;
            proxy.check_login(status)?;
            if !status.is_success() {
                return Err(Error::Broken(format!("the proxy {proxy} answers {status}")));
            }
        }
        self.encrypt(settings, origin, stream).await
    }

    async fn encrypt(&self, settings: &Settings, origin: &Origin, stream: TcpStream) -> Result<Connection, Error> {
        let name = ServerName::try_from(origin.host.clone()).map_err(|error| Error::Refused(error.to_string()))?;
        let known = lock(&self.trust).get(&settings.added_ca_file).cloned();
        let trust = match known {
            Some(trust) => trust,
            None => {
                let trust = Arc::new(tls::client(settings)?);
                lock(&self.trust).insert(settings.added_ca_file.clone(), Arc::clone(&trust));
                trust
            }
        };
        let stream = in_time(CONNECT_TIMEOUT, TlsConnector::from(trust).connect(name, stream)).await;
        let stream = stream.map_err(|error| {
            if let Some(refusal) = trust::refusal(&error, &origin.to_string(), CA_SETTINGS) {
                return Error::Untrusted(refusal);
            }
            let text = format!("TLS: {error}");
            let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
            match cause {
                Some(rustls::Error::InvalidMessage(_)) => Error::Plain(text),
                Some(_) => Error::Refused(text),
                None => broken("TLS", &error),
            }
        })?;
        handshake(TokioIo::new(stream)).await
    }
}

impl Answer {
    /// Checks that the status is 200.
    ///
    /// # Errors
    /// [`Error::Broken`] if a retry may succeed, and otherwise [`Error::Refused`].
    pub fn check_status(&self) -> Result<(), Error> {
        let status = self.response.status();
        let problem = || format!("the server answers {status}");
        match status.as_u16() {
            200 => Ok(()),
            408 | 425 | 429 | 500.. => Err(Error::Broken(problem())),
            _ => Err(Error::Refused(problem())),
        }
    }

    /// The next part of the body; none at its end.
    ///
    /// # Errors
    /// The connection broke, or the server has been silent for too long.
    pub async fn next(&mut self, stall: Duration) -> Result<Option<Bytes>, Error> {
        loop {
            let frame = tokio::time::timeout(stall, self.response.body_mut().frame()).await;
            let frame = frame.map_err(|_| Error::Broken(format!("nothing came for {} s", stall.as_secs_f64())))?;
            let Some(frame) = frame else { return Ok(None) };
            let frame = frame.map_err(|error| Error::Broken(format!("the connection broke: {error}")))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
    }
}

/// Reads the address of a server's file.
///
/// # Errors
/// What is wrong with it.
pub fn address(text: &str) -> Result<Uri, String> {
    let url: Uri = text.parse().map_err(|error| format!("is no URL: {error}"))?;
    let host = url.authority().ok_or("names no host")?;
    if host.as_str().contains('@') {
        return Err("user names and passwords in URLs are not accepted".into());
    }
    Ok(url)
}

/// An [`address`] for messages: its query may hold a signature.
pub(crate) fn without_query(address: &str) -> &str {
    address.split_once('?').map_or(address, |(before, _)| before)
}

/// The address that a redirect names, which may leave out scheme and host.
fn redirected(base: &Uri, location: &str) -> Result<Uri, String> {
    let location = location.split('#').next().unwrap_or(location);
    let (scheme, authority) = (
        base.scheme_str().unwrap_or("http"),
        base.authority().map_or("", |authority| authority.as_str()),
    );
    let has_scheme = location
        .split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains(['/', '?']));
    let text = if has_scheme {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else {
        let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        format!("{scheme}://{authority}{directory}/{location}")
    };
    let url = address(&text)?;
    match url.scheme_str() {
        Some("http" | "https") => Ok(url),
        _ => Err(format!("`{}` is neither http nor https", without_query(&text))),
    }
}

async fn handshake<S>(stream: TokioIo<S>) -> Result<Connection, Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let handshake = hyper::client::conn::http1::handshake(stream).await;
    let (sender, connection) = handshake.map_err(|error| broken("HTTP", &error))?;
    Ok(Connection {
        sender,
        _driver: Driver(tokio::spawn(connection).abort_handle()),
    })
}

async fn exchange(
    mut connection: Connection,
    request: Request<Full<Bytes>>,
    stall: Duration,
    origin: &Origin,
) -> Result<Answer, Error> {
    let response = tokio::time::timeout(stall, connection.sender.send_request(request)).await;
    let response = response
        .map_err(|_| Error::Broken(format!("no answer within {} s", stall.as_secs_f64())))?
        .map_err(|error| broken("no answer", &error))?;
    Ok(Answer {
        response,
        origin: origin.clone(),
        connection,
    })
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("nothing within {} s", limit.as_secs()),
        )),
    }
}

fn broken(what: &str, error: &dyn std::error::Error) -> Error {
    let mut text = format!("{what}: {error}");
    if let Some(source) = error.source() {
        text = format!("{text}: {source}");
    }
    Error::Broken(text)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_may_leave_out_what_stays() {
        let base: Uri = "https://h:1/a/b?c".parse().unwrap();
        for (location, next) in [
            ("http://o/x", "http://o/x"),
            ("//o/x", "https://o/x"),
            ("/x?y", "https://h:1/x?y"),
            ("/x?from=http://o/", "https://h:1/x?from=http://o/"),
            ("x#z", "https://h:1/a/x"),
        ] {
            assert_eq!(redirected(&base, location).unwrap().to_string(), next, "{location}");
        }
        for location in ["ftp://o/x", "http://", "http://u:p@o/x", "http://o/\u{1}"] {
            assert!(redirected(&base, location).is_err(), "{location}");
        }
    }
}
