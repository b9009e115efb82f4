//! Mutually authenticated TLS between programs that share a secret.
//!
//! `rustls` does not support pre-shared keys. Instead both sides derive the same key pair from the secret, present it
//! as a raw public key (RFC 7250), and accept no other key. Sessions have forward secrecy.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, PeerIncompatible, ServerConfig,
    SignatureScheme,
};

use crate::{Key, provider};

/// The TLS configurations and the MAC key derived from a shared secret.
#[derive(Debug, Clone)]
pub struct SharedKey {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    mac_key: Key,
}

impl SharedKey {
    /// Derives the keys from a high-entropy secret.
    pub fn of(secret: &[u8]) -> Self {
        let key = provider::signer(&provider::derive(secret, b"shared key of TLS"));
        let public = key.public_key().expect("an Ed25519 key has a public key");
        let public = CertificateDer::from(public.to_vec());
        let verifier = Arc::new(SharedKeyVerifier {
            public: public.clone(),
            provider: provider::provider(),
        });
        let certified_key = Arc::new(CertifiedKey::new(vec![public], key));
        let versions = &[&rustls::version::TLS13];
        let builder = ClientConfig::builder_with_provider(provider::provider()).with_protocol_versions(versions);
        let mut client = builder
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(certified_key.clone())));
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        let builder = ServerConfig::builder_with_provider(provider::provider()).with_protocol_versions(versions);
        let mut server = builder
            .expect("the provider supports TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(certified_key)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Self {
            client: Arc::new(client),
            server: Arc::new(server),
            mac_key: Key::from_secret(secret, b"proofs"),
        }
    }

    /// Returns the client configuration. The server name is ignored.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Returns the server configuration.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    /// Computes a MAC that proves knowledge of the secret without revealing it.
    pub fn proof(&self, message: &[u8]) -> [u8; 32] {
        self.mac_key.mac(message)
    }

    /// Verifies a [`proof`](Self::proof).
    pub fn proves(&self, message: &[u8], proof: &[u8]) -> bool {
        self.mac_key.verify(message, proof)
    }
}

/// Accepts exactly one public key.
#[derive(Debug)]
struct SharedKeyVerifier {
    public: CertificateDer<'static>,
    provider: Arc<CryptoProvider>,
}

impl SharedKeyVerifier {
    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        match *presented == self.public {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The methods that the server and client verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let public = SubjectPublicKeyInfoDer::from(certificate.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &public, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SharedKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for SharedKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(end_entity).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, ServerConnection};

    use super::*;

    /// Runs a handshake until it completes or one side rejects it.
    fn shake_hands(client: &SharedKey, server: &SharedKey) -> Result<(), rustls::Error> {
        let name = ServerName::try_from("any").unwrap();
        let mut client = ClientConnection::new(client.client(), name)?;
        let mut server = ServerConnection::new(server.server())?;
        while client.is_handshaking() || server.is_handshaking() {
            let mut said = Vec::new();
            client.write_tls(&mut said).unwrap();
            server.read_tls(&mut &said[..]).unwrap();
            server.process_new_packets()?;
            said.clear();
            server.write_tls(&mut said).unwrap();
            client.read_tls(&mut &said[..]).unwrap();
            client.process_new_packets()?;
        }
        Ok(())
    }

    #[test]
    fn only_those_with_the_same_secret_understand_each_other() {
        let [one, same, other] = ["secret", "secret", "another"].map(|secret| SharedKey::of(secret.as_bytes()));
        shake_hands(&one, &same).unwrap();
        let refused = shake_hands(&one, &other).unwrap_err();
        assert!(matches!(refused, rustls::Error::InvalidCertificate(_)), "{refused}");
        assert!(same.proves(b"said", &one.proof(b"said")));
        assert!(!other.proves(b"said", &one.proof(b"said")));
        assert!(!same.proves(b"other", &one.proof(b"said")));
    }
}
