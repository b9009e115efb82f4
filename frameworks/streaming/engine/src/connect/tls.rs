//! The TLS options that the network connectors share.

use std::error::Error;

use proffer_identity::trust::{self, Trust};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{ConnectError, OptionError, Options};

/// The PEM files of a TLS client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tls {
    /// Trusted certificates, which replace those of the host.
    pub(crate) ca: Option<String>,
    /// The client's certificate and private key.
    pub(crate) certificate: Option<(String, String)>,
}

impl Tls {
    /// Takes `tls`, `tls.ca`, `tls.certificate` and `tls.key`. Returns `None` if TLS is off.
    #[cfg(any(feature = "kafka", feature = "postgres"))]
    pub(crate) fn parse(options: &mut Options) -> Result<Option<Tls>, OptionError> {
        let enabled = options.flag("tls", false)?;
        let tls = Tls::parse_files(options)?;
        if !enabled && tls.has_files() {
            return Err(OptionError::new("tls", "true, because other tls options are set"));
        }
        Ok(enabled.then_some(tls))
    }

    /// Takes `tls.ca`, `tls.certificate` and `tls.key`, for connectors whose URL enables TLS.
    pub(crate) fn parse_files(options: &mut Options) -> Result<Tls, OptionError> {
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
