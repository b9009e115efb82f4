//! HTTP downloads of images and task artifacts: redirects, trusted CAs, stall timeouts and size limits, on top of
//! [`proffer_http::pool`].

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use proffer_http::pool::{Client, LazyTls, Origin};
pub use proffer_http::pool::{PeerFilter, RequestError as Error};
pub use proffer_http::proxy::Proxies;
use proffer_identity::trust::{CA_BUNDLES, Trust};
use rustls::ClientConfig;

const REDIRECTS_MAX: usize = 10;
/// The options with which users add a CA certificate. TLS error messages quote this text.
const CA_SETTINGS: &str = "--fetch-ca-file, or for a registry in `ca` of --registries";

#[derive(Debug, Clone)]
pub struct Settings {
    /// CA certificates that replace the system bundle.
    pub ca_file: Option<PathBuf>,
    /// Additional CA certificates.
    pub added_ca_file: Option<PathBuf>,
    /// The timeout for a server that sends no data.
    pub stall_timeout: Duration,
    /// The delay before the first retry. It quadruples with each further retry.
    pub retry_delay: Duration,
    pub proxies: Proxies,
    /// Rejects the servers that tasks must not reach through the agent.
    pub filter: PeerFilter,
}

impl Settings {
    /// Reads the CA certificates. Each [`Downloader`] reads them again: they may change, and an idle agent keeps none in memory.
    fn load_tls(&self) -> Result<ClientConfig, String> {
        let bundles = CA_BUNDLES.map(PathBuf::from);
        let candidates = self.ca_file.as_ref().map_or(&bundles[..], std::slice::from_ref);
        let system_bundle = candidates.iter().find(|path| path.exists());
        if system_bundle.is_none() && self.added_ca_file.is_none() {
            let searched: Vec<_> = candidates.iter().map(|path| path.display().to_string()).collect();
            return Err(format!(
                "https: no trusted certificates on this host (looked for {}); install ca-certificates or set --fetch-ca-file",
                searched.join(", ")
            ));
        }
        let trust = Trust::read(system_bundle.into_iter().chain(&self.added_ca_file));
        Ok(trust
            .map_err(|error| format!("https: {error}"))?
            .client()
            .with_no_client_auth())
    }
}

/// The HTTP client of one pull or fetch.
#[derive(Debug)]
pub struct Downloader {
    client: Client,
    stall_timeout: Duration,
}

impl Downloader {
    pub fn new(settings: &Settings) -> Self {
        let owned = settings.clone();
        let tls = LazyTls::new(CA_SETTINGS, move || owned.load_tls());
        Downloader {
            client: Client::with_filter(settings.proxies.clone(), Some(tls), settings.filter.clone()),
            stall_timeout: settings.stall_timeout,
        }
    }

    /// Sends a request and follows redirects. A redirect from https to http fails unless `allow_downgrade` is set.
    /// `Authorization` is never sent to another origin.
    pub async fn request(
        &self,
        method: &Method,
        url: &Uri,
        headers: &HeaderMap,
        allow_downgrade: bool,
    ) -> Result<Download, Error> {
        let (mut url, mut headers) = (url.clone(), headers.clone());
        for _ in 0..=REDIRECTS_MAX {
            let download = self.send(method, &url, &headers, Bytes::new()).await?;
            let status = download.response.status();
            if !matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Ok(download);
            }
            let invalid = |problem| Error::Permanent(format!("{status} with an invalid Location header: {problem}"));
            let location = download.response.headers().get(header::LOCATION);
            let location = location.and_then(|location| location.to_str().ok());
            let location = location.ok_or_else(|| invalid("the header is missing".into()))?;
            let next = resolve_redirect(&url, location).map_err(invalid)?;
            if url.scheme_str() == Some("https") && next.scheme_str() == Some("http") && !allow_downgrade {
                return Err(Error::Permanent(format!(
                    "insecure redirect from https to {}; specify a checksum to allow it",
                    without_query(&next.to_string())
                )));
            }
            if Origin::of(&next) != download.origin {
                headers.remove(header::AUTHORIZATION);
            }
            url = next;
        }
        Err(Error::Permanent(format!("more than {REDIRECTS_MAX} redirects")))
    }

    /// Posts a form. Redirects are not followed, because the form may contain a secret.
    pub(crate) async fn post(&self, url: &Uri, form: String) -> Result<Download, Error> {
        let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
        self.send(&Method::POST, url, &headers, form.into()).await
    }

    async fn send(&self, method: &Method, url: &Uri, headers: &HeaderMap, body: Bytes) -> Result<Download, Error> {
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header(header::USER_AGENT, concat!("proffer-agent/", env!("CARGO_PKG_VERSION")))
            .header(header::ACCEPT, "*/*")
            // Checksums apply to the unencoded bytes.
            .header(header::ACCEPT_ENCODING, "identity")
            .body(Full::new(body));
        let mut request = request.map_err(|error| Error::Permanent(error.to_string()))?;
        request.headers_mut().extend(headers.clone());
        Ok(Download {
            response: self.client.send(request, self.stall_timeout).await?,
            origin: Origin::of(url),
            stall_timeout: self.stall_timeout,
        })
    }
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Download {
    pub response: Response<Incoming>,
    /// The server that responded, after redirects.
    pub(crate) origin: Origin,
    stall_timeout: Duration,
}

impl Download {
    /// Checks that the status is 200.
    ///
    /// # Errors
    /// [`Error::Transient`] if a retry may succeed, and otherwise [`Error::Permanent`].
    pub fn check_status(&self) -> Result<(), Error> {
        let status = self.response.status();
        let problem = || format!("the server returned {status}");
        match status.as_u16() {
            200 => Ok(()),
            408 | 425 | 429 | 500.. => Err(Error::Transient(problem())),
            _ => Err(Error::Permanent(problem())),
        }
    }

    /// Returns the next chunk of the body, or `None` at its end.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let timeout = self.stall_timeout;
        let stalled = |_| Error::Transient(format!("received no data for {} s", timeout.as_secs_f64()));
        loop {
            let frame = tokio::time::timeout(timeout, self.response.body_mut().frame()).await;
            let Some(frame) = frame.map_err(stalled)? else {
                return Ok(None);
            };
            let frame = frame.map_err(|error| Error::Transient(format!("connection lost: {error}")))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
    }

    pub(crate) async fn read_to_end(mut self, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while let Some(data) = self.next_chunk().await? {
            if bytes.len() + data.len() > bytes_max {
                return Err(Error::Permanent(format!(
                    "the response is larger than {bytes_max} bytes"
                )));
            }
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    }
}

/// Parses a download URL.
///
/// # Errors
/// The URL is invalid, has no host, or contains credentials.
pub fn parse_url(text: &str) -> Result<Uri, String> {
    let url: Uri = text.parse().map_err(|error| format!("invalid URL: {error}"))?;
    let host = url.authority().ok_or("the URL has no host")?;
    if host.as_str().contains('@') {
        return Err("user names and passwords in URLs are not accepted".into());
    }
    Ok(url)
}

/// Strips the query from a URL for messages, because it may contain a signature.
pub(crate) fn without_query(address: &str) -> &str {
    address.split_once('?').map_or(address, |(before, _)| before)
}

/// Resolves a `Location` header, which may be relative, against the request's URL.
fn resolve_redirect(base: &Uri, location: &str) -> Result<Uri, String> {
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
    let url = parse_url(&text)?;
    match url.scheme_str() {
        Some("http" | "https") => Ok(url),
        _ => Err(format!("the URL `{}` must use http or https", without_query(&text))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_redirects_are_resolved() {
        let base: Uri = "https://h:1/a/b?c".parse().unwrap();
        for (location, next) in [
            ("http://o/x", "http://o/x"),
            ("//o/x", "https://o/x"),
            ("/x?y", "https://h:1/x?y"),
            ("/x?from=http://o/", "https://h:1/x?from=http://o/"),
            ("x#z", "https://h:1/a/x"),
        ] {
            assert_eq!(
                resolve_redirect(&base, location).unwrap().to_string(),
                next,
                "{location}"
            );
        }
        for location in ["ftp://o/x", "http://", "http://u:p@o/x", "http://o/\u{1}"] {
            assert!(resolve_redirect(&base, location).is_err(), "{location}");
        }
    }
}
