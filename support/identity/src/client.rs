//! TLS client configurations for connecting to masters, agents and schedulers.
//!
//! The client verifies the server's certificate chain against the cluster's *pin*, the fingerprint of its CA key. A
//! server outside the cluster therefore learns only the requested server name.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, InvalidMessage, OtherError, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::certificate::pin_of;
use crate::{AGENT_NAME, Credential, LEADER_ONLY, MASTER_NAME, Machine, Pin, SCHEDULER_NAME, provider, scheduler_name};

/// Returns the configuration for connecting to a cluster's masters, with an optional client certificate.
pub fn settings(pin: Pin, credential: Option<&Credential>) -> Arc<ClientConfig> {
    pinned_config(pin, Expected::RequestedName, credential)
}

/// Returns the configuration for connecting to one agent, identified by its credential id.
pub fn settings_for_agent(pin: Pin, agent: &str) -> Arc<ClientConfig> {
    let credential = agent.to_owned();
    pinned_config(pin, Expected::Machine(Machine::Agent { credential }), None)
}

/// Returns the configuration for connecting to a scheduler that serves all roles, or that one of `principals` runs.
pub fn settings_for_scheduler(pin: Pin, principals: &[&str]) -> Arc<ClientConfig> {
    let names = principals.iter().map(|principal| scheduler_name(principal));
    let names = names.chain([SCHEDULER_NAME.to_owned()]);
    let names = names.filter_map(|name| name.try_into().ok()).collect();
    pinned_config(pin, Expected::Scheduler(names), None)
}

fn pinned_config(pin: Pin, expected: Expected, credential: Option<&Credential>) -> Arc<ClientConfig> {
    let verifier = Arc::new(PinnedClusterVerifier {
        pin,
        expected,
        algorithms: provider().signature_verification_algorithms,
    });
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut settings = match credential {
        Some(credential) => builder
            .with_client_auth_cert(credential.chain.clone(), credential.key.clone_key())
            .expect("the credential holds a signing key"),
        None => builder.with_no_client_auth(),
    };
    settings.resumption = Resumption::disabled();
    Arc::new(settings)
}

/// Returns a copy of the configuration that asks for the leading master only, through an ALPN marker. A follower then
/// closes the connection before the expensive part of the handshake.
pub fn for_leader(settings: &ClientConfig) -> Arc<ClientConfig> {
    let mut settings = settings.clone();
    settings.alpn_protocols = vec![LEADER_ONLY.to_vec(), b"h2".to_vec()];
    Arc::new(settings)
}

/// Returns the server name of all masters.
pub fn master_name() -> ServerName<'static> {
    ServerName::try_from(MASTER_NAME).expect("MASTER_NAME is a valid host name")
}

/// Returns the server name of all agents.
pub fn agent_name() -> ServerName<'static> {
    ServerName::try_from(AGENT_NAME).expect("AGENT_NAME is a valid host name")
}

/// The server does not belong to the credential's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the server does not belong to this credential's cluster: the address is wrong, or the credential is for \
 another cluster. Nothing was sent"
)]
pub struct OtherCluster;

/// Returns true if a connection failed because the server belongs to another cluster.
pub fn is_other_cluster(error: &(dyn Error + 'static)) -> bool {
    matches!(
        find_tls_error(error),
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(other)))) if other.is::<OtherCluster>()
    )
}

/// The server belongs to the cluster, but is not a scheduler that the client trusts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("its certificate is not that of a scheduler for all roles, nor of the expected principal. Nothing was sent")]
#[non_exhaustive]
pub struct UntrustedScheduler;

/// Returns the error if a connection failed because the server is not a trusted scheduler.
pub fn untrusted_scheduler(error: &(dyn Error + 'static)) -> Option<UntrustedScheduler> {
    match find_tls_error(error)? {
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(other))) => other.downcast_ref().copied(),
        _ => None,
    }
}

/// Returns true if a connection failed because the server does not speak TLS.
pub fn speaks_no_tls(error: &(dyn Error + 'static)) -> bool {
    matches!(
        find_tls_error(error),
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}

fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let inner = inner.map_or(error, |inner| inner as &(dyn Error + 'static));
        if let Some(found) = inner.downcast_ref() {
            return Some(found);
        }
        next = inner.source();
    }
    None
}

/// The identity that a server must prove.
#[derive(Debug)]
enum Expected {
    RequestedName,
    /// The requested name, and this machine.
    Machine(Machine),
    /// One of these names.
    Scheduler(Vec<ServerName<'static>>),
}

#[derive(Debug)]
struct PinnedClusterVerifier {
    pin: Pin,
    expected: Expected,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let invalid = |error: webpki::Error| {
            rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
        };
        let authority = intermediates
            .iter()
            .find(|certificate| pin_of(certificate) == Some(self.pin));
        let other = || rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(OtherCluster))));
        let authority = authority.ok_or_else(other)?;
        let anchor = anchor_from_trusted_cert(authority).map_err(invalid)?;
        let certificate = EndEntityCert::try_from(end_entity).map_err(invalid)?;
        let algorithms = self.algorithms.all;
        certificate
            .verify_for_usage(algorithms, &[anchor], &[], now, KeyUsage::server_auth(), None, None)
            .map_err(invalid)?;
        let check_name = |name: &ServerName<'_>| certificate.verify_is_valid_for_subject_name(name);
        match &self.expected {
            Expected::RequestedName => check_name(server_name).map_err(invalid)?,
            Expected::Machine(machine) => {
                check_name(server_name).map_err(invalid)?;
                if Machine::of(end_entity).as_ref() != Some(machine) {
                    return Err(other());
                }
            }
            Expected::Scheduler(names) if names.iter().any(|name| check_name(name).is_ok()) => {}
            Expected::Scheduler(_) => {
                return Err(CertificateError::Other(OtherError(Arc::new(UntrustedScheduler))).into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
