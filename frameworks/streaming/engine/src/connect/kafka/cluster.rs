//! The connection options that sources and sinks share: brokers, TLS and SASL.

use std::error::Error as _;
use std::num::NonZeroU64;
use std::ops::Deref;
use std::time::Duration;
use std::{fmt, io};

use krafka::auth::{AuthConfig, TlsConfig};
use krafka::error::ErrorCode;
use krafka::{Kafka, KafkaBuilder, KrafkaError};
use proffer_identity::trust;

use super::tls_tunnel::Tunnel;
use crate::connect::secret::{Secret, secret_options};
use crate::connect::tls::Tls;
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

/// The bootstrap brokers, and the security settings for them.
#[derive(Clone)]
pub(super) struct Cluster {
    brokers: String,
    client_id: String,
    tls: Option<Tls>,
    sasl: Option<(SaslMechanism, String, Secret)>,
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
        let error = match builder(self.tls.as_ref().map(library_tls))?.connect().await {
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
        let tunnel = Tunnel::open(tls.client_config()?, CONNECT_TIMEOUT).await;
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
        let password = secret.read()?;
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

fn library_tls(tls: &Tls) -> TlsConfig {
    let mut config = TlsConfig::new();
    if let Some(ca) = &tls.ca {
        config = config.with_ca_cert(ca);
    }
    if let Some((certificate, key)) = &tls.certificate {
        config = config.with_client_cert(certificate, key);
    }
    config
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
    let secret = Secret::parse(options, secret_options!("sasl.password"))?;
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

/// Takes the option `lost`. Returns true if the job continues after Kafka has lost data.
pub(super) fn skip_lost(options: &mut Options) -> Result<bool, OptionError> {
    Ok(options.choice("lost", &[("fail", false), ("skip", true)])? == Some(true))
}

/// Parses a positive number of milliseconds.
pub(super) fn duration(key: &'static str, options: &mut Options) -> Result<Option<Duration>, OptionError> {
    let ms = options.parsed(key, "a positive number of milliseconds")?;
    Ok(ms.map(|ms: NonZeroU64| Duration::from_millis(ms.get())))
}
