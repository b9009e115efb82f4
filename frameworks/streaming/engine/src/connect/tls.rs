//! The TLS options that the network connectors share.

use std::error::Error;

use proffer_identity::trust::{self, Trust};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{ConnectError, OptionError, Options};
use crate::options::{OptionSpec, table};

/// The PEM files of a TLS client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tls {
    /// Trusted certificates, which replace those of the host.
    pub(crate) ca: Option<String>,
    /// The client's certificate and private key.
    pub(crate) certificate: Option<(String, String)>,
}

impl Tls {
    pub(crate) const FILES: [&'static OptionSpec; 3] = [table::tls::CA, table::tls::CERTIFICATE, table::tls::KEY];

    /// Takes `tls`, `tls.ca`, `tls.certificate` and `tls.key`. Returns `None` if TLS is off.
    #[cfg(any(feature = "kafka", feature = "postgres"))]
    pub(crate) fn parse(options: &mut Options) -> Result<Option<Tls>, OptionError> {
        let enabled: bool = options.value(table::tls::TLS)?;
        let tls = Tls::parse_files(options, Tls::FILES)?;
        if !enabled && tls.has_files() {
            return Err(OptionError::new("tls", "true, because other tls options are set"));
        }
        Ok(enabled.then_some(tls))
    }

    /// Takes the options of the CA, the certificate and the key, for connectors whose URL enables TLS.
    pub(crate) fn parse_files(options: &mut Options, files: [&OptionSpec; 3]) -> Result<Tls, OptionError> {
        let [ca, certificate, key] = files;
        let missing = |option: &OptionSpec, other: &OptionSpec| {
            OptionError::new(
                option.name,
                format!("the path of a PEM file, because {} is set", other.name),
            )
        };
        let ca = options.optional(ca)?;
        let certificate = match (options.optional(certificate)?, options.optional(key)?) {
            (Some(_), None) => return Err(missing(key, certificate)),
            (None, Some(_)) => return Err(missing(certificate, key)),
            (certificate, key) => certificate.zip(key),
        };
        Ok(Tls { ca, certificate })
    }

    pub(crate) fn has_files(&self) -> bool {
        self.ca.is_some() || self.certificate.is_some()
    }

    /// Reads the files. [`trust::refusal`] explains a handshake that fails with this configuration.
    pub(crate) fn client_config(&self) -> Result<ClientConfig, ConnectError> {
        let message = "failed to read the certificate or key files of the `tls` options";
        self.read().map_err(|error| ConnectError::permanent(message, error))
    }

    fn read(&self) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
        let builder = Trust::read(self.ca.as_deref().or(trust::system_bundle()))?.client();
        let Some((certificate, key)) = &self.certificate else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = CertificateDer::pem_file_iter(certificate)?.collect::<Result<_, _>>()?;
        Ok(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?)
    }
}
