//! The connection options that sources and sinks share: brokers, TLS and SASL.

use std::error::Error;
use std::num::NonZeroU64;
use std::ops::Deref;
use std::time::Duration;
use std::{fmt, fs, io};

use krafka::auth::{AuthConfig, TlsConfig};
use krafka::error::ErrorCode;
use krafka::{Kafka, KafkaBuilder, KrafkaError};
use proffer_identity::trust::{self, Trust};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::tls_tunnel::Tunnel;
use crate::connect::{ConnectError, OptionError, Options};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial request timeout. A reader on a slow link raises it.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
enum SaslMechanism {
    Plain,
    Scram256,
    Scram512,
}

/// The source of a password.
#[derive(Clone)]
enum Secret {
    Literal(String),
    File(String),
}

/// The bootstrap brokers, and the security settings for them.
#[derive(Clone)]
pub(super) struct Cluster {
    brokers: String,
    client_id: String,
    tls: Option<Tls>,
    sasl: Option<(SaslMechanism, String, Secret)>,
}

#[derive(Debug, Clone, Default)]
struct Tls {
    ca: Option<String>,
    certificate: Option<(String, String)>,
}

/// A connected client. It must outlive the consumers and producers that are made from it.
pub(super) struct Client {
    kafka: Kafka,
    _tunnel: Option<Tunnel>,
}

impl Deref for Client {
    type Target = Kafka;

    fn deref(&self) -> &Kafka {
        &self.kafka
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("brokers", &self.brokers)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Parses `brokers`, `client_id`, and the `tls*` and `sasl*` options.
    pub(super) fn parse(options: &mut Options) -> Result<Cluster, OptionError> {
        let expected = "host:port of one or more brokers, separated by commas";
        let brokers = options.required("brokers", expected)?;
        let address = |address: &str| {
            let (host, port) = address.trim().rsplit_once(':')?;
            (!host.is_empty() && port.parse::<u16>().is_ok()).then_some(())
        };
        if !brokers.split(',').all(|broker| address(broker).is_some()) {
            return Err(OptionError::new("brokers", expected));
        }
        Ok(Cluster {
            brokers,
            client_id: options.text("client_id").unwrap_or_else(|| "proffer".to_owned()),
            tls: Tls::parse(options)?,
            sasl: sasl(options)?,
        })
    }

    pub(super) fn brokers(&self) -> &str {
        &self.brokers
    }

    /// Connects to a bootstrap broker, and fetches the cluster metadata.
    pub(super) async fn connect(&self, request_timeout: Duration) -> Result<Client, ConnectError> {
        let builder = |tls| Ok(self.builder(tls)?.request_timeout(request_timeout));
        let error = match builder(self.tls.as_ref().map(Tls::config))?.connect().await {
            Ok(kafka) => return Ok(Client { kafka, _tunnel: None }),
            Err(error) => error,
        };
        match &self.tls {
            // The client library rejects some certificates that other Kafka clients accept, so retry through a tunnel
            // with our own verifier.
            Some(tls @ Tls { ca: Some(_), .. }) if certificate_rejection(&error).is_some() => {
                self.connect_through_tunnel(builder(None)?, tls).await
            }
            _ => Err(self.connect_error(error)),
        }
    }

    async fn connect_through_tunnel(&self, builder: KafkaBuilder, tls: &Tls) -> Result<Client, ConnectError> {
        let config = tls.tunnel_config();
        let config = config.map_err(|error| {
            ConnectError::permanent(
                "failed to read the certificate or key files of the `tls` options",
                error,
            )
        })?;
        let tunnel = Tunnel::open(config, CONNECT_TIMEOUT).await;
        let tunnel = tunnel
            .map_err(|error| ConnectError::retriable("failed to listen on loopback for the Kafka TLS tunnel", error))?;
        match builder.proxy(tunnel.proxy.clone()).connect().await {
            Ok(kafka) => Ok(Client {
                kafka,
                _tunnel: Some(tunnel),
            }),
            Err(error) => {
                let cause = tunnel.take_failure().filter(|_| error.is_retriable());
                Err(self.connect_error(cause.map_or(error, KrafkaError::from)))
            }
        }
    }

    fn connect_error(&self, error: KrafkaError) -> ConnectError {
        let message = format!("failed to connect to Kafka at {}", self.brokers);
        match certificate_rejection(&error) {
            Some(reason) => ConnectError::permanent(message, reason),
            None => classify_error(message, error),
        }
    }

    fn builder(&self, tls: Option<TlsConfig>) -> Result<KafkaBuilder, ConnectError> {
        let builder = Kafka::builder(&*self.brokers)
            .client_id(&*self.client_id)
            .connect_timeout(CONNECT_TIMEOUT);
        Ok(match self.security(tls)? {
            Some(security) => builder.security(security),
            None => builder,
        })
    }

    fn security(&self, tls: Option<TlsConfig>) -> Result<Option<AuthConfig>, ConnectError> {
        let Some((mechanism, user, secret)) = &self.sasl else {
            return Ok(tls.map(AuthConfig::ssl));
        };
        let password = match secret {
            Secret::Literal(password) => password.clone(),
            Secret::File(path) => {
                let text = fs::read_to_string(path);
                let text = text.map_err(|error| {
                    ConnectError::permanent(format!("failed to read sasl.password_file {path}"), error)
                })?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
        };
        let mechanism = match mechanism {
            SaslMechanism::Plain => AuthConfig::sasl_plain(user, password),
            SaslMechanism::Scram256 => AuthConfig::sasl_scram_sha256(user, password),
            SaslMechanism::Scram512 => AuthConfig::sasl_scram_sha512(user, password),
        };
        Ok(Some(match tls {
            Some(tls) => mechanism.with_tls(tls),
            None => mechanism,
        }))
    }
}

impl Tls {
    fn parse(options: &mut Options) -> Result<Option<Tls>, OptionError> {
        let enabled = options.flag("tls", false)?;
        let ca = options.text("tls.ca");
        let certificate = match (options.text("tls.certificate"), options.text("tls.key")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (Some(_), None) => {
                return Err(OptionError::new(
                    "tls.key",
                    "the path of the private key, because tls.certificate is set",
                ));
            }
            (None, Some(_)) => {
                return Err(OptionError::new(
                    "tls.certificate",
                    "the path of the certificate, because tls.key is set",
                ));
            }
        };
        if !enabled && (ca.is_some() || certificate.is_some()) {
            return Err(OptionError::new("tls", "true, because other tls options are set"));
        }
        Ok(enabled.then_some(Tls { ca, certificate }))
    }

    fn config(&self) -> TlsConfig {
        let mut config = TlsConfig::new();
        if let Some(ca) = &self.ca {
            config = config.with_ca_cert(ca);
        }
        if let Some((certificate, key)) = &self.certificate {
            config = config.with_client_cert(certificate, key);
        }
        config
    }

    fn tunnel_config(&self) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
        let builder = Trust::read(&self.ca)?.client();
        let Some((certificate, key)) = &self.certificate else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = CertificateDer::pem_file_iter(certificate)?.collect::<Result<_, _>>()?;
        Ok(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?)
    }
}

/// The reason why a broker's certificate was rejected, if that caused the error.
fn certificate_rejection(error: &KrafkaError) -> Option<String> {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find_map(|cause| {
        let shared = cause
            .downcast_ref::<std::sync::Arc<io::Error>>()
            .map(|shared| &**shared);
        trust::refusal(shared.or(cause.downcast_ref())?, "a broker", "tls.ca")
    })
}

fn sasl(options: &mut Options) -> Result<Option<(SaslMechanism, String, Secret)>, OptionError> {
    let mechanisms = [
        ("plain", SaslMechanism::Plain),
        ("scram-sha-256", SaslMechanism::Scram256),
        ("scram-sha-512", SaslMechanism::Scram512),
    ];
    let mechanism = options.choice("sasl", &mechanisms)?;
    let user = options.text("sasl.user");
    let secret = match (options.text("sasl.password"), options.text("sasl.password_file")) {
        (Some(password), None) => Some(Secret::Literal(password)),
        (None, Some(path)) => Some(Secret::File(path)),
        (None, None) => None,
        (Some(_), Some(_)) => {
            return Err(OptionError::new(
                "sasl.password",
                "no value, because sasl.password_file is set",
            ));
        }
    };
    match (mechanism, user, secret) {
        (Some(mechanism), Some(user), Some(secret)) => Ok(Some((mechanism, user, secret))),
        (None, None, None) => Ok(None),
        (None, _, _) => Err(OptionError::new("sasl", "one of plain, scram-sha-256, scram-sha-512")),
        (_, None, _) => Err(OptionError::new("sasl.user", "a user name, because sasl is set")),
        (_, _, None) => Err(OptionError::new(
            "sasl.password_file",
            "the path of the password file, because sasl is set",
        )),
    }
}

/// Classifies an error of the client library as retriable or not.
pub(super) fn classify_error(message: impl Into<String>, error: KrafkaError) -> ConnectError {
    match error.is_retriable() || matches!(error, KrafkaError::DeliveryTimeout { .. }) {
        true => ConnectError::retriable(message, error),
        false => ConnectError::permanent(message, error),
    }
}

/// Returns true if the error means that a topic does not exist.
pub(super) fn is_unknown_topic(error: &KrafkaError) -> bool {
    match error {
        KrafkaError::Broker { code, .. } => *code == ErrorCode::UnknownTopicOrPartition,
        error => matches!(error, KrafkaError::UnknownTopic { .. }),
    }
}

/// Parses a positive number of milliseconds.
pub(super) fn duration(key: &'static str, options: &mut Options) -> Result<Option<Duration>, OptionError> {
    let ms = options.parsed(key, "a positive number of milliseconds")?;
    Ok(ms.map(|ms: NonZeroU64| Duration::from_millis(ms.get())))
}
