//! The HTTP client for an S3 store whose CA, or whose own certificate, is named in `AWS_CA_BUNDLE`.

use std::path::PathBuf;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use proffer_identity::trust::Trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A PEM file. The default client of `object_store` takes no verifier, so this one replaces it, with the default timeouts and the same proxy.
#[derive(Debug)]
pub(super) struct CaBundle(pub(super) PathBuf);

impl HttpConnector for CaBundle {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |error: &dyn std::fmt::Display| object_store::Error::Generic {
            store: "S3",
            source: format!("AWS_CA_BUNDLE: {error}").into(),
        };
        let trust = Trust::read([&self.0]).map_err(|error| failed(&error))?;
        let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let allow_http = allow_http.unwrap_or_default().to_ascii_lowercase();
        let mut client = reqwest::Client::builder()
            .tls_backend_preconfigured(trust.client().with_no_client_auth())
            .https_only(!["1", "true", "on", "yes", "y"].contains(&allow_http.as_str()))
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if let Some(url) = options.get_config_value(&ClientConfigKey::ProxyUrl) {
            let excluded = options.get_config_value(&ClientConfigKey::ProxyExcludes);
            let proxy = reqwest::Proxy::all(url).map_err(|error| failed(&error))?;
            client = client.proxy(proxy.no_proxy(excluded.and_then(|list| reqwest::NoProxy::from_string(&list))));
        }
        Ok(HttpClient::new(client.build().map_err(|error| failed(&error))?))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::ObjectStoreExt as _;
    use object_store::aws::AmazonS3Builder;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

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
                .with_http_connector(CaBundle(path(bundle)));
            let deleted = bucket.build().unwrap().delete(&"a".into()).await;
            assert_eq!(deleted.is_ok(), is_trusted, "{deleted:?}");
        }
    }
}
