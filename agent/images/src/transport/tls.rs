//! The certificates that downloads trust.

use std::path::PathBuf;

use proffer_identity::trust::Trust;
use rustls::ClientConfig;

use super::{Error, Settings};

/// Where distributions keep the certificates that the host trusts.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Reads the certificates: they change, and an agent that fetches nothing keeps none in memory.
pub(super) fn client(settings: &Settings) -> Result<ClientConfig, Error> {
    let bundles = BUNDLES.map(PathBuf::from);
    let candidates = settings.ca_file.as_ref().map_or(&bundles[..], std::slice::from_ref);
    let main = candidates.iter().find(|path| path.exists());
    if main.is_none() && settings.added_ca_file.is_none() {
        let looked: Vec<_> = candidates.iter().map(|path| path.display().to_string()).collect();
        return Err(Error::Refused(format!(
            "https: no trusted certificates on this host (looked for {}); install ca-certificates or give --fetch-ca-file",
            looked.join(", ")
        )));
    }
    let trust = Trust::read(main.into_iter().chain(&settings.added_ca_file));
    let trust = trust.map_err(|error| Error::Refused(format!("https: {error}")))?;
    Ok(trust.client().with_no_client_auth())
}
