//! The HTTP client of the sink and of lookup tables: TLS, headers with credentials, a timeout and bounded responses.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use proffer_http::pool::{Client, LazyTls, RequestError};
use proffer_http::proxy::Proxies;

use crate::connect::network::{Address, parse_timeout};
use crate::connect::retry::{BACKOFF_MAX, BACKOFF_MIN, Failure};
use crate::connect::secret::Secret;
use crate::connect::tls::Tls;
use crate::connect::{ConnectError, OptionError, Options, probe};
use crate::options::table;

const HEADER_SYNTAX: &str = "a valid HTTP header name and value";

/// Parses the option `url`.
pub(super) fn parse_url(text: &str) -> Result<Uri, OptionError> {
    let is_http = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https"));
    let url = text.parse().ok().filter(is_http);
    let url: Uri = url.ok_or_else(|| table::http::URL.invalid())?;
    if authority(&url).contains('@') {
        let expected = "a URL without a user name or password; use headers_env.authorization";
        return Err(OptionError::new("url", expected));
    }
    Ok(url)
}

/// Formats a URL for messages. The path and the query are omitted, because in webhook URLs they contain credentials.
pub(super) fn origin(url: &Uri) -> String {
    format!("{}://{}", url.scheme_str().unwrap_or_default(), authority(url))
}

fn authority(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

#[derive(Debug)]
pub(super) struct ClientConfig {
    headers: Vec<(HeaderName, Secret)>,
    tls: Option<Tls>,
    timeout: Duration,
}

impl ClientConfig {
    /// Takes `timeout_ms`, and the header and TLS options.
    pub(super) fn parse(url: &Uri, options: &mut Options) -> Result<ClientConfig, OptionError> {
        let tls = Tls::parse_files(options, Tls::FILES)?;
        let is_https = url.scheme_str() == Some("https");
        if tls.has_files() && !is_https {
            return Err(OptionError::new("url", "an https URL, because tls options are set"));
        }
        Ok(ClientConfig {
            headers: parse_headers(options)?,
            tls: is_https.then_some(tls),
            timeout: parse_timeout(options)?,
        })
    }

    /// Fails if a credential or a TLS file cannot be read. Does not connect.
    pub(super) fn open(self) -> Result<HttpClient, ConnectError> {
        let session = Mutex::new(Some(Arc::new(self.session()?)));
        Ok(HttpClient { config: self, session })
    }

    /// Reads the credentials, and connects. Any request could have side effects.
    pub(super) fn probe(&self, url: &Uri) -> Result<(), ConnectError> {
        self.session()?;
        let port = url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        probe::connect(&Address::Tcp(format!("{}:{port}", url.host().unwrap_or_default())))
    }

    fn session(&self) -> Result<Session, ConnectError> {
        let mut headers = HeaderMap::new();
        for (name, secret) in &self.headers {
            let invalid =
                |_| ConnectError::permanent_msg(format!("the value of the header {name} is not valid in HTTP"));
            let mut value: HeaderValue = secret.read()?.parse().map_err(invalid)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        let tls = self.tls.as_ref().map(Tls::client_config).transpose()?;
        let tls = tls.map(|config| LazyTls::new("tls.ca", move || Ok(config.clone())));
        let pool = Client::new(Proxies::default(), tls);
        Ok(Session { pool, headers })
    }
}

/// Takes `headers.NAME`, `headers_file.NAME` and `headers_env.NAME`.
fn parse_headers(options: &mut Options) -> Result<Vec<(HeaderName, Secret)>, OptionError> {
    let file = |path| Secret::File {
        option: "headers_file".to_owned(),
        path,
    };
    let variable = |name| Secret::Variable {
        option: "headers_env".to_owned(),
        name,
    };
    type Source = fn(String) -> Secret;
    let sources: [(&str, Source); 3] = [
        (table::http::HEADERS.name, Secret::Literal),
        (table::http::HEADERS_FILE.name, file),
        (table::http::HEADERS_ENV.name, variable),
    ];
    let mut headers: Vec<(HeaderName, Secret)> = Vec::new();
    for (prefix, source) in sources {
        let earlier = headers.len();
        for (name, value) in options.prefixed(prefix) {
            let invalid = |expected| OptionError::new(format!("{prefix}{name}"), expected);
            let (Ok(header), Ok(_)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>()) else {
                return Err(invalid(HEADER_SYNTAX));
            };
            if headers[..earlier].iter().any(|(other, _)| *other == header) {
                return Err(invalid("no value, because another option sets this header"));
            }
            headers.push((header, source(value)));
        }
    }
    Ok(headers)
}

#[derive(Debug)]
pub(super) struct HttpClient {
    config: ClientConfig,
    /// Dropped after a failure. A retry therefore reads rotated credentials, and uses a new connection, which may reach
    /// another server behind the same address.
    session: Mutex<Option<Arc<Session>>>,
}

/// A connection pool, and the headers with their credentials.
#[derive(Debug)]
struct Session {
    pool: Client,
    headers: HeaderMap,
}

/// The responses that `HttpClient::send` returns as successes, and their size limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct ResponsePolicy {
    /// The statuses, besides 2xx, that are not failures.
    pub(super) statuses: &'static [StatusCode],
    /// Reading stops once the body is longer than this.
    pub(super) body_bytes_max: usize,
}

impl HttpClient {
    /// Sends a request once. Configured headers replace those of the request. `describe_failure` builds the error message.
    pub(super) async fn send(
        &self,
        request: Request<Bytes>,
        policy: ResponsePolicy,
        describe_failure: impl Fn() -> String,
    ) -> Result<Response<Vec<u8>>, Failure> {
        let session = self
            .session()
            .map_err(|error| ConnectError::permanent(describe_failure(), error))?;
        let timeout = self.config.timeout;
        let exchange = tokio::time::timeout(timeout, session.exchange(request, policy.body_bytes_max));
        let timed_out = |_| RequestError::Transient(format!("the request timed out after {} ms", timeout.as_millis()));
        let failure = match exchange.await.map_err(timed_out).flatten() {
            Ok(response) if response.status().is_success() || policy.statuses.contains(&response.status()) => {
                return Ok(response);
            }
            Ok(response) => status_failure(&response, describe_failure()),
            Err(error @ RequestError::Transient(_)) => ConnectError::retriable(describe_failure(), error).into(),
            Err(error) => ConnectError::permanent(describe_failure(), error).into(),
        };
        self.session.lock().take_if(|current| Arc::ptr_eq(current, &session));
        Err(failure)
    }

    /// Makes the next request read the credentials again, and use a new connection.
    pub(super) fn reset(&self) {
        self.session.lock().take();
    }

    fn session(&self) -> Result<Arc<Session>, ConnectError> {
        match &mut *self.session.lock() {
            Some(session) => Ok(Arc::clone(session)),
            missing => Ok(Arc::clone(missing.insert(Arc::new(self.config.session()?)))),
        }
    }
}

impl Session {
    async fn exchange(
        &self,
        mut request: Request<Bytes>,
        body_bytes_max: usize,
    ) -> Result<Response<Vec<u8>>, RequestError> {
        request.headers_mut().extend(self.headers.clone());
        // The caller's timeout also covers the connection and the body.
        let (head, mut body) = self
            .pool
            .send(request.map(Full::new), Duration::MAX)
            .await?
            .into_parts();
        let mut bytes = Vec::new();
        while bytes.len() <= body_bytes_max
            && let Some(frame) = body.frame().await
        {
            let failed = |error| RequestError::Transient(format!("failed to read the response: {error}"));
            bytes.extend_from_slice(&frame.map_err(failed)?.into_data().unwrap_or_default());
        }
        Ok(Response::from_parts(head, bytes))
    }
}

fn status_failure<T>(response: &Response<T>, message: String) -> Failure {
    let status = response.status();
    let cause = format!("the server responded with {status}");
    let is_transient =
        status.is_server_error() || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
    Failure {
        error: match is_transient {
            true => ConnectError::retriable(message, cause),
            false => ConnectError::permanent(message, cause),
        },
        retry_after: retry_after(response),
    }
}

/// The `Retry-After` delay, given in seconds or as a date (RFC 9110, 10.2.3).
fn retry_after<T>(response: &Response<T>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()?,
    };
    Some(wait.clamp(BACKOFF_MIN, BACKOFF_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_respected_up_to_ten_seconds() {
        let ten = Some(Duration::from_secs(10));
        for (text, expected) in [
            ("3", Some(Duration::from_secs(3))),
            ("11", ten),
            ("Fri, 01 Jan 2100 00:00:00 GMT", ten),
            // There is always a minimum delay.
            ("0", Some(BACKOFF_MIN)),
            ("Sat, 01 Jan 2000 00:00:00 GMT", None),
            ("soon", None),
        ] {
            let response = Response::builder().header(RETRY_AFTER, text).body(()).unwrap();
            assert_eq!(retry_after(&response), expected, "{text}");
        }
    }
}
