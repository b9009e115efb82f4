//! The connection options that sources and sinks share: brokers, TLS and SASL.

use std::error::Error as _;
use std::ops::Deref;
use std::time::Duration;
use std::{fmt, io};

use krafka::__private::tls::build_tls_config;
use krafka::auth::{AuthConfig, TlsConfig};
use krafka::error::ErrorCode;
use krafka::{Kafka, KafkaBuilder, KrafkaError};
use proffer_identity::trust;
use rustls::ClientConfig;

use super::api_versions;
use super::tunnel::Tunnel;
use crate::connect::secret::Secret;
use crate::connect::tls::Tls;
use crate::connect::{ConnectError, OptionError, Options};
use crate::options::table;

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
    tunnel: Option<Tunnel>,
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
        let brokers = options.string(table::kafka::BROKERS)?;
        let address = |address: &str| {
            let (host, port) = address.trim().rsplit_once(':')?;
            (!host.is_empty() && port.parse::<u16>().is_ok()).then_some(())
        };
        if !brokers.split(',').all(|broker| address(broker).is_some()) {
            return Err(table::kafka::BROKERS.invalid());
        }
        Ok(Cluster {
            brokers,
            client_id: options.string(table::kafka::CLIENT_ID)?,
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
            Ok(kafka) => return Ok(Client { kafka, tunnel: None }),
            Err(error) => error,
        };
        match &self.tls {
            // The client library rejects some certificates that other Kafka clients accept, so retry through a tunnel
            // with our own verifier.
            Some(tls @ Tls { ca: Some(_), .. }) if certificate_rejection(&error).is_some() => {
                self.connect_through_tunnel(builder(None)?, Some(tls.client_config()?))
                    .await
            }
            _ => Err(self.connect_error(error)),
        }
    }

    /// Like [`Self::connect`], for a transactional producer.
    pub(super) async fn connect_for_transactions(&self) -> Result<Client, ConnectError> {
        let client = self.connect(REQUEST_TIMEOUT).await?;
        if client.tunnel.is_some() || !api_versions::need_limit(&client).await {
            return Ok(client);
        }

        // The library has accepted the broker's certificate, so the tunnel verifies it in the same way.
        let tls = match &self.tls {
            Some(tls) => Some(build_tls_config(&library_tls(tls), CONNECT_TIMEOUT).await),
            None => None,
        };
        let tls = tls.transpose().map_err(|error| self.connect_error(error))?;
        self.connect_through_tunnel(self.builder(None)?.request_timeout(REQUEST_TIMEOUT), tls)
            .await
    }

    async fn connect_through_tunnel(
        &self,
        builder: KafkaBuilder,
        tls: Option<ClientConfig>,
    ) -> Result<Client, ConnectError> {
        let tunnel = Tunnel::open(tls, CONNECT_TIMEOUT).await;
        let tunnel = tunnel
            .map_err(|error| ConnectError::retriable("failed to listen on loopback for the Kafka tunnel", error))?;
        match builder.proxy(tunnel.proxy.clone()).connect().await {
            Ok(kafka) => Ok(Client {
                kafka,
                tunnel: Some(tunnel),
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
    let mechanism = options
        .optional::<String>(table::kafka::SASL)?
        .map(|name| match name.as_str() {
            "plain" => SaslMechanism::Plain,
            "scram-sha-256" => SaslMechanism::Scram256,
            _ => SaslMechanism::Scram512,
        });
    let user = options.optional(table::kafka::SASL_USER)?;
    let secret = Secret::parse(options, table::kafka::SASL_PASSWORD)?;
    match (mechanism, user, secret) {
        (Some(mechanism), Some(user), Some(secret)) => Ok(Some((mechanism, user, secret))),
        (None, None, None) => Ok(None),
        (None, _, _) => Err(table::kafka::SASL.invalid()),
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
    Ok(options.string(table::kafka::LOST)? == "skip")
}
