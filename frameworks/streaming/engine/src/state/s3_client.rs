//! The S3 client of the snapshot store and of the `files` connector. It uses its own HTTP client, which has an idle
//! timeout. The default HTTP client of `object_store` limits the total duration of a request regardless of its size,
//! and accepts no custom certificate verifier.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};
use proffer_identity::trust::Trust;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The granularity at which upload progress is observed.
const CHUNK_BYTES: usize = 16 << 10;
/// Socket buffers hide the progress of an upload. The idle timeout of an upload is therefore multiplied by its number
/// of chunks, up to this factor.
const UPLOAD_FACTOR_MAX: usize = 10;

/// After this timeout, `object_store` stops retrying a request. The calling code reports the failure, and starts a new
/// request.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings that go into a request or its signature, and their variables.
const REQUEST_SETTINGS: [(AmazonS3ConfigKey, &str); 6] = [
    (AmazonS3ConfigKey::AccessKeyId, "AWS_ACCESS_KEY_ID"),
    (AmazonS3ConfigKey::SecretAccessKey, "AWS_SECRET_ACCESS_KEY"),
    (AmazonS3ConfigKey::Token, "AWS_SESSION_TOKEN"),
    (AmazonS3ConfigKey::Region, "AWS_REGION"),
    (AmazonS3ConfigKey::Endpoint, "AWS_ENDPOINT"),
    (AmazonS3ConfigKey::S3Endpoint, "AWS_ENDPOINT_URL_S3"),
];

const NO_CREDENTIALS: &str = "found no AWS credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, because \
                              ~/.aws is not read, and the instance metadata service gave no role";

/// Configures the client of a bucket from the usual `AWS_*` environment variables.
pub fn builder(bucket: &str) -> AmazonS3Builder {
    // The program that uses this library may already have installed a crypto provider.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    let ca_bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty());
    let mut builder = AmazonS3Builder::from_env();
    // A secret that was stored with `echo` ends with a line break.
    for (key, _) in REQUEST_SETTINGS {
        if let Some(value) = builder.get_config_value(&key) {
            builder = builder.with_config(key, value.trim_end_matches(['\r', '\n']));
        }
    }
    builder
        .with_bucket_name(bucket)
        .with_retry(retry)
        // Not every S3-compatible store supports bulk deletes.
        .with_disable_bulk_delete(true)
        .with_http_connector(S3Connector {
            ca_bundle: ca_bundle.map(PathBuf::from),
        })
}

/// Builds a client. It sends no request.
///
/// # Errors
/// A setting is invalid. That includes those on which `object_store` would panic in the first request.
pub fn build(builder: AmazonS3Builder) -> object_store::Result<AmazonS3> {
    for (key, variable) in REQUEST_SETTINGS {
        let Some(value) = builder.get_config_value(&key) else {
            continue;
        };
        let is_valid = match key {
            AmazonS3ConfigKey::Endpoint | AmazonS3ConfigKey::S3Endpoint => {
                value.is_empty()
                    || value.parse::<hyper::Uri>().is_ok_and(|url| url.scheme().is_some())
                        && value.parse::<reqwest::Url>().is_ok()
            }
            AmazonS3ConfigKey::Region => value.bytes().all(|byte| byte.is_ascii_graphic()),
            _ => !value.contains(char::is_control),
        };
        if !is_valid {
            let source = format!("{variable} is malformed, or has a control character").into();
            return Err(object_store::Error::Generic { store: "S3", source });
        }
    }
    builder.build()
}

#[derive(Debug)]
struct S3Connector {
    /// A PEM file with CA certificates to trust instead of those of the host.
    ca_bundle: Option<PathBuf>,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options);
        let client = client.map_err(|source| object_store::Error::Generic { store: "S3", source })?;
        Ok(HttpClient::new(client))
    }
}

impl S3Connector {
    fn client(&self, options: &ClientOptions) -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
        let value = |key| options.get_config_value(&key);
        let flag = |key| ["1", "true", "on", "yes", "y"].contains(&&*value(key).unwrap_or_default().to_lowercase());
        let duration = |key| {
            let duration: jiff::SignedDuration = value(key).unwrap_or_default().parse()?;
            Duration::try_from(duration)
        };
        let mut client = reqwest::Client::builder()
            .https_only(!flag(ClientConfigKey::AllowHttp))
            .http1_only()
            .connect_timeout(duration(ClientConfigKey::ConnectTimeout)?)
            .danger_accept_invalid_certs(flag(ClientConfigKey::AllowInvalidCertificates));
        if let Some(file) = &self.ca_bundle {
            let trust = Trust::read([file]).map_err(|error| format!("AWS_CA_BUNDLE: {error}"))?;
            client = client.tls_backend_preconfigured(trust.client().with_no_client_auth());
        }
        if let Some(url) = value(ClientConfigKey::ProxyUrl) {
            let excluded = value(ClientConfigKey::ProxyExcludes).and_then(|list| reqwest::NoProxy::from_string(&list));
            client = client.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        if let Some(pem) = value(ClientConfigKey::ProxyCaCertificate) {
            client = client.tls_certs_merge([reqwest::Certificate::from_pem(pem.as_bytes())?]);
        }
        Ok(Client {
            inner: client.build()?,
            idle_timeout: duration(ClientConfigKey::Timeout)?,
        })
    }
}

#[derive(Debug)]
struct Client {
    inner: reqwest::Client,
    idle_timeout: Duration,
}

impl HttpService for Client {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        Self: 'b,
    {
        Box::pin(async move {
            // The instance metadata service is the last source of credentials that `object_store` tries.
            let is_metadata = request
                .headers()
                .keys()
                .any(|name| name.as_str().starts_with("x-aws-ec2-metadata-token"));
            let response = self.send(request).await;
            let response = if is_metadata {
                check_metadata(response)?
            } else {
                check_region(response?)?
            };
            Ok(response.map(|body| with_idle_timeout(body, self.idle_timeout)))
        })
    }
}

impl Client {
    /// Sends a request, and waits for the head of the response.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.body().as_bytes().is_none() {
            return self.upload(request).await;
        }
        let response = timeout(self.idle_timeout, HttpService::call(&self.inner, request)).await;
        response.map_err(|_| timed_out(self.idle_timeout))?
    }

    /// Uploads an object. Each chunk that the connection accepts resets the idle timeout.
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let frames: Vec<Bytes> = body.into_data_stream().try_collect().await?;
        let mut chunks = Vec::new();
        for frame in &frames {
            chunks.extend(frame.chunks(CHUNK_BYTES).map(|chunk| frame.slice_ref(chunk)));
        }
        let limit = self.idle_timeout * chunks.len().clamp(1, UPLOAD_FACTOR_MAX) as u32;
        let sent = Arc::new(Notify::new());
        let notify_sent = Arc::clone(&sent);
        let chunks = stream::iter(chunks.into_iter().map(move |chunk| {
            notify_sent.notify_one();
            Ok::<_, io::Error>(chunk)
        }));
        let request = self
            .inner
            .request(head.method, head.uri.to_string())
            .headers(head.headers);
        let mut response = std::pin::pin!(request.body(reqwest::Body::wrap_stream(chunks)).send());
        let response = loop {
            tokio::select! {
                biased;
                response = &mut response => break response.map_err(interrupted)?,
                () = sent.notified() => {}
                () = sleep(limit) => return Err(timed_out(limit)),
            }
        };
        let response = hyper::Response::<reqwest::Body>::from(response);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
    }
}

/// Explains a failure of the instance metadata service. Its status and kind stay, because they decide about retries.
fn check_metadata(response: Result<HttpResponse, HttpError>) -> Result<HttpResponse, HttpError> {
    let explain = |kind, cause: String| HttpError::new(kind, io::Error::other(format!("{NO_CREDENTIALS}: {cause}")));
    match response {
        Ok(response) if response.status().is_success() => Ok(response),
        Ok(response) => {
            let body = HttpResponseBody::from(NO_CREDENTIALS.to_owned());
            Ok(response.map(|_| body))
        }
        Err(error) => Err(explain(error.kind(), error.to_string())),
    }
}

/// Explains the redirect with which S3 answers a request to the wrong region.
fn check_region(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let region = response
        .headers()
        .get("x-amz-bucket-region")
        .and_then(|region| region.to_str().ok());
    if let Some(region) = region
        && response.status() == hyper::StatusCode::MOVED_PERMANENTLY
    {
        let text = format!("the bucket is in the region {region}; set AWS_REGION, or a connector's s3.region");
        return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(text)));
    }
    Ok(response)
}

/// The failure of an upload. `object_store` retries this kind where the request is idempotent.
fn interrupted(error: reqwest::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, error.without_url())
}

fn with_idle_timeout(body: HttpResponseBody, limit: Duration) -> HttpResponseBody {
    let frames = stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(limit, body.frame()).await.map_err(|_| timed_out(limit))?;
        Ok(frame.transpose()?.map(|frame| (frame, body)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

fn timed_out(limit: Duration) -> HttpError {
    let text = format!("the S3 request timed out: no data was sent or received for {limit:?}");
    HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, text))
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt as _;
    use object_store::PutPayload;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[test]
    fn a_malformed_setting_is_named_but_not_shown() {
        for (key, variable) in REQUEST_SETTINGS {
            let builder = AmazonS3Builder::new().with_config(key, "hunter\n2");
            let error = build(builder).unwrap_err().to_string();
            assert!(error.contains(variable) && !error.contains("hunter"), "{error}");
        }
    }

    #[tokio::test]
    async fn missing_credentials_and_a_wrong_region_are_explained() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        for (has_keys, response, expected) in [
            (false, "", NO_CREDENTIALS),
            (false, "HTTP/1.1 404 Not Found\r\n\r\n", NO_CREDENTIALS),
            (
                true,
                "HTTP/1.1 301 Moved\r\nx-amz-bucket-region: eu-west-3\r\n\r\n",
                "in the region eu-west-3",
            ),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = format!("http://{}", listener.local_addr().unwrap());
            tokio::spawn(async move {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                lines.into_inner().write_all(response.as_bytes()).await.unwrap();
            });
            let mut builder = AmazonS3Builder::new()
                .with_endpoint(&endpoint)
                .with_metadata_endpoint(&endpoint)
                .with_allow_http(true)
                .with_bucket_name("data")
                .with_retry(RetryConfig {
                    max_retries: 0,
                    ..RetryConfig::default()
                })
                .with_http_connector(S3Connector { ca_bundle: None });
            if has_keys {
                builder = builder.with_access_key_id("id").with_secret_access_key("secret");
            }
            let error = build(builder).unwrap().get(&"a".into()).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// The upload is larger than the socket buffers, and takes longer than its timeout of 1 s.
    #[tokio::test]
    async fn an_upload_times_out_only_when_it_stalls() {
        const MIB: usize = 1 << 20;
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            for _ in 0..96 {
                stream.read_exact(&mut vec![0; MIB]).await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
            stream
                .write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
                .await
                .unwrap();
            (stream, listener.accept().await)
        });
        let options = ClientOptions::new()
            .with_allow_http(true)
            .with_timeout(Duration::from_millis(100));
        let client = S3Connector { ca_bundle: None }.connect(&options).unwrap();
        let upload = || {
            let body: PutPayload = vec![Bytes::from(vec![0; MIB]); 96].into_iter().collect();
            client.execute(hyper::Request::put(&uri).body(body.into()).unwrap())
        };
        assert_eq!(upload().await.unwrap().status(), 204);
        assert_eq!(upload().await.unwrap_err().kind(), HttpErrorKind::Timeout);
        drop(server);
    }

    #[tokio::test]
    async fn a_store_with_a_self_signed_certificate_is_trusted_if_the_bundle_has_it() {
        let directory = tempfile::tempdir().unwrap();
        let recipe = "for name in own other; do openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                      -subj /CN=store -addext subjectAltName=IP:127.0.0.1 -keyout $name.key -out $name.crt || exit; done";
        let mut openssl = std::process::Command::new("sh");
        if !openssl
            .args(["-c", recipe])
            .current_dir(&directory)
            .output()
            .unwrap()
            .status
            .success()
        {
            proffer_skip::skip!("no openssl");
            return;
        }
        let path = |name: &str| directory.path().join(name);
        let chain = vec![CertificateDer::from_pem_file(path("own.crt")).unwrap()];
        let config = rustls::ServerConfig::builder_with_provider(proffer_identity::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(path("own.key")).unwrap());
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let mut lines = BufReader::new(stream).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                let mut stream = lines.into_inner();
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        for (bundle, is_trusted) in [("own.crt", true), ("other.crt", false)] {
            let retry = object_store::RetryConfig {
                max_retries: 0,
                ..Default::default()
            };
            let bucket = AmazonS3Builder::new()
                .with_endpoint(&endpoint)
                .with_bucket_name("data")
                .with_access_key_id("id")
                .with_secret_access_key("secret")
                .with_retry(retry)
                .with_disable_bulk_delete(true)
                .with_http_connector(S3Connector {
                    ca_bundle: Some(path(bundle)),
                });
            let deleted = bucket.build().unwrap().delete(&"a".into()).await;
            assert_eq!(deleted.is_ok(), is_trusted, "{deleted:?}");
        }
    }
}
