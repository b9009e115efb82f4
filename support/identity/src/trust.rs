//! Verification of servers outside the cluster, such as image registries and Kafka brokers.
//!
//! The verifier accepts every certificate that the web PKI rules accept. Like OpenSSL, it also accepts two more kinds:
//! - A certificate that is itself in the trusted list. `openssl req -x509` marks a self-signed one as a CA, which the web
//!   PKI does not allow for a server.
//! - A certificate without `subjectAltName` whose common name is the server's name (RFC 6125, section 6.4.4).
//!
//! The validity period and the name are checked in every case.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use webpki::EndEntityCert;

use crate::platform::HAS_CA_BUNDLE;
use crate::provider::provider;

/// The DER of the object identifier 2.5.4.3, without tag and length.
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];

/// The paths of the system CA bundle in common distributions.
pub const CA_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The path of the host's CA bundle, if it has one.
pub fn system_bundle() -> Option<&'static str> {
    CA_BUNDLES
        .into_iter()
        .find(|path| HAS_CA_BUNDLE && Path::new(path).exists())
}

/// The certificates that a client trusts.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Reads PEM files.
    ///
    /// # Errors
    /// A file cannot be read, or holds no usable certificate. The error names the file.
    pub fn read(files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<Self> {
        let mut trust = Trust {
            certificates: Vec::new(),
            roots: RootCertStore::empty(),
            algorithms: provider().signature_verification_algorithms,
        };
        for file in files {
            let file = file.as_ref();
            let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", file.display()));
            trust.add(&std::fs::read(file).map_err(with_path)?).map_err(with_path)?;
        }
        Ok(trust)
    }

    /// Starts a client configuration that trusts these certificates.
    pub fn client(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }

    fn add(&mut self, text: &[u8]) -> io::Result<()> {
        let certificates: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(text).collect();
        let certificates = certificates.map_err(io::Error::other)?;
        let (added, _unusable) = self.roots.add_parsable_certificates(certificates.iter().cloned());
        self.certificates.extend(certificates);
        match added {
            0 => Err(io::Error::other("the file contains no usable certificate")),
            _ => Ok(()),
        }
    }

    /// Returns true if the common name may stand in for `subjectAltName`. Name constraints are not checked against a common name, so
    /// the certificate must be trusted itself, or be issued directly by a trusted CA that has no constraints.
    fn allows_common_name(
        &self,
        end_entity: &CertificateDer<'_>,
        parsed: &ParsedCertificate<'_>,
        now: UnixTime,
    ) -> bool {
        let unconstrained = self.roots.roots.iter().filter(|root| root.name_constraints.is_none());
        let roots = unconstrained.cloned().collect();
        self.certificates.contains(end_entity)
            || verify_server_cert_signed_by_trust_anchor(parsed, &roots, &[], now, self.algorithms.all).is_ok()
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all) {
            // webpki reports these errors only for a certificate within its validity period.
            Err(Error::InvalidCertificate(error))
                if is_unknown_issuer(&error) && self.certificates.contains(end_entity) => {}
            result => result?,
        }
        match verify_server_name(&parsed, name) {
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }))
                if presented.is_empty() && self.allows_common_name(end_entity, &parsed, now) =>
            {
                let presented = common_names(end_entity);
                if !presented.iter().any(|pattern| matches_name(pattern, name)) {
                    return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
                }
            }
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Explains why a handshake failed, if the cause is the certificate of `host`. `setting` is where the user names a CA.
pub fn refusal(error: &io::Error, host: &str, setting: &str) -> Option<String> {
    let Error::InvalidCertificate(error) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    let reason = match (error, cause(error)) {
        (_, Some(webpki::Error::CaUsedAsEndEntity)) => {
            format!("it is self-signed or a CA certificate; name the certificate itself in {setting}")
        }
        (_, Some(webpki::Error::UnsupportedCertVersion)) => {
            "X.509 version 1 is not supported; reissue it with a subjectAltName".to_owned()
        }
        (_, Some(cause)) => cause.to_string(),
        (CertificateError::UnknownIssuer, _) => format!("its issuer is unknown; name its CA in {setting}"),
        (CertificateError::Expired, _) => "its validity period ends before it starts".to_owned(),
        (CertificateError::BadSignature, _) => {
            format!("a trusted CA has its issuer's name, but a different key; name its CA in {setting}")
        }
        // The text may quote names from the certificate.
        (error, _) => error.to_string().replace(char::is_control, "?"),
    };
    Some(format!("the certificate of {host} is not trusted: {reason}"))
}

/// Returns true if the only problem is that no trusted CA issued this as a server certificate.
fn is_unknown_issuer(error: &CertificateError) -> bool {
    matches!(error, CertificateError::UnknownIssuer) || matches!(cause(error), Some(webpki::Error::CaUsedAsEndEntity))
}

/// The error of webpki for which rustls has no variant.
fn cause(error: &CertificateError) -> Option<&webpki::Error> {
    match error {
        CertificateError::Other(other) => other.0.downcast_ref(),
        _ => None,
    }
}

fn matches_name(pattern: &str, name: &ServerName<'_>) -> bool {
    let text = name.to_str();
    match (pattern.strip_prefix("*."), name) {
        (Some(domain), ServerName::DnsName(_)) => {
            let parent = text.split_once('.').map(|(_, parent)| parent);
            domain.contains('.') && parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain))
        }
        _ => pattern.eq_ignore_ascii_case(&text),
    }
}

/// The common names of the subject, which is a sequence of sets of (type, value) (RFC 5280, section 4.1.2.4).
fn common_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else {
        return Vec::new();
    };
    let common_name = |attribute| {
        let mut fields = der_values(attribute);
        let (kind, value) = (fields.next()?, fields.next()?);
        (kind == COMMON_NAME).then(|| String::from_utf8_lossy(value).into_owned())
    };
    let attributes = der_values(certificate.subject()).flat_map(der_values);
    attributes.filter_map(common_name).collect()
}

/// The contents of consecutive DER values, up to the first malformed one.
fn der_values(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = match input {
            [_tag, length @ 0..=0x7f, rest @ ..] | [_tag, 0x81, length, rest @ ..] => (u16::from(*length), rest),
            [_tag, 0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (value, rest) = rest.split_at_checked(length.into())?;
        input = rest;
        Some(value)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{
        BasicConstraints, CertificateParams, DistinguishedName, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
        NameConstraints,
    };

    use super::*;

    struct Issued {
        der: CertificateDer<'static>,
        issuer: Issuer<'static, KeyPair>,
    }

    /// A certificate signed by `by`, or else self-signed.
    fn issue(common: &str, names: &[&str], by: Option<&Issued>, change: fn(&mut CertificateParams)) -> Issued {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let (mut params, key) = (CertificateParams::new(names).unwrap(), KeyPair::generate().unwrap());
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "a.test");
        params.distinguished_name.push(DnType::CommonName, common);
        change(&mut params);
        let certificate = match by {
            Some(by) => params.signed_by(&key, &by.issuer),
            None => params.self_signed(&key),
        };
        Issued {
            der: certificate.unwrap().der().clone(),
            issuer: Issuer::new(params, key),
        }
    }

    fn ca(params: &mut CertificateParams) {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    fn leaf(params: &mut CertificateParams) {
        params.is_ca = IsCa::ExplicitNoCa;
    }

    /// Why a server with this chain is refused for `name`; empty if it is accepted.
    fn check(trusted: &Issued, chain: &[&Issued], name: &'static str) -> String {
        let mut trust = Trust::read([""; 0]).unwrap();
        trust.add(crate::certificate_pem(&trusted.der).as_bytes()).unwrap();
        let intermediates: Vec<_> = chain[1..].iter().map(|issued| issued.der.clone()).collect();
        let server = name.try_into().unwrap();
        match trust.verify_server_cert(&chain[0].der, &intermediates, &server, &[], UnixTime::now()) {
            Ok(_) => String::new(),
            Err(error) => refusal(&io::Error::other(error), name, "SETTING").unwrap(),
        }
    }

    #[test]
    fn a_listed_certificate_is_trusted_for_its_name_while_it_is_valid() {
        let end_entity = issue("own", &["a.test"], None, ca);
        assert_eq!(check(&end_entity, &[&end_entity], "a.test"), "");
        assert!(check(&end_entity, &[&end_entity], "b.test").contains("not valid for name \"b.test\""));
        let twin = issue("own", &["a.test"], None, ca);
        assert!(check(&end_entity, &[&twin], "a.test").contains("name the certificate itself in SETTING"));
        let signed = issue("signed", &["a.test"], Some(&end_entity), leaf);
        assert_eq!(check(&signed, &[&signed], "a.test"), "");
        assert!(check(&twin, &[&signed], "a.test").contains("but a different key"));
        let other = issue("other", &[], None, ca);
        assert!(check(&other, &[&signed], "a.test").contains("its issuer is unknown; name its CA in SETTING"));
        let expired = issue("own", &["a.test"], None, |params| {
            ca(params);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        });
        assert!(check(&expired, &[&expired], "a.test").contains("expired"));
        let never = issue("own", &["a.test"], None, |params| {
            params.not_after = rcgen::date_time_ymd(1974, 1, 1);
        });
        assert!(check(&never, &[&never], "a.test").contains("ends before it starts"));
        let early = issue("own", &["a.test"], Some(&end_entity), |params| {
            params.not_before = rcgen::date_time_ymd(4000, 1, 1);
        });
        assert!(check(&early, &[&early], "a.test").contains("not valid yet"));
    }

    #[test]
    fn the_common_name_counts_only_without_alternative_names_and_constraints() {
        let root = issue("root", &[], None, ca);
        for (common, names, name, is_trusted) in [
            ("B.test", &[][..], "b.test", true),
            ("127.0.0.1", &[], "127.0.0.1", true),
            ("*.b.test", &[], "x.b.test", true),
            ("*.b.test", &[], "y.x.b.test", false),
            ("*.test", &[], "b.test", false),
            ("*.0.0.1", &[], "127.0.0.1", false),
            ("b.test", &[], "a.test", false),
            ("b.test", &["c.test"], "b.test", false),
        ] {
            let refusal = check(&root, &[&issue(common, names, Some(&root), leaf)], name);
            assert_eq!(refusal.is_empty(), is_trusted, "{common} for {name}: {refusal}");
        }
        let constrain = |params: &mut CertificateParams| {
            ca(params);
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: vec![GeneralSubtree::DnsName("c.test".into())],
                excluded_subtrees: Vec::new(),
            });
        };
        let constrained = issue("constrained", &[], Some(&root), constrain);
        let outside = issue("b.test", &[], Some(&constrained), leaf);
        for trusted in [&root, &constrained] {
            assert!(check(trusted, &[&outside, &constrained], "b.test").contains("subjectAltName"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn der_values_stay_within_their_input(input: Vec<u8>) {
            prop_assert!(der_values(&input).map(|value| value.len() + 2).sum::<usize>() <= input.len());
        }
    }
}
