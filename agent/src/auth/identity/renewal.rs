//! Certificate renewal during a rotation of the cluster's key.
//!
//! The agent stores two files next to its certificate. `certificate.next` holds a certificate signed by the cluster's
//! next key; the agent switches to it as soon as a master uses that key. `certificate.earlier` lists the pins
//! (fingerprints) of replaced cluster keys, so that the agent does not mistake an old join token in its settings for
//! the token of a new key.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use proffer_files::atomic::{write_durably, write_private};
use proffer_identity::{Credential, MachineKey, Pin};
use proffer_proto::access::RenewCertificate;
use proffer_proto::api::keys_client::KeysClient;
use tonic::transport::Channel;

/// The timeout is long because all agents renew at the same time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

fn next_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("next")
}

fn replaced_pins_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("earlier")
}

/// Reads `certificate.next`. Returns `None` if it is missing or invalid.
pub(super) fn read_next(certificate: &Path) -> Option<Credential> {
    Credential::from_pem(&fs::read_to_string(next_file(certificate)).ok()?).ok()
}

/// Removes `certificate.next` after the agent has joined again. That certificate was requested with the old private
/// key, so anyone who stole the old key may hold it too.
pub(super) async fn remove_next(certificate: &Path) {
    let _ = tokio::fs::remove_file(next_file(certificate)).await;
}

/// Returns true if the pin belongs to a replaced key.
pub(super) fn is_replaced_key(certificate: &Path, pin: Pin) -> bool {
    let earlier = fs::read_to_string(replaced_pins_file(certificate)).unwrap_or_default();
    earlier.lines().any(|line| line.parse() == Ok(pin))
}

/// Requests a certificate signed by the cluster key with this pin, and stores it as `certificate.next`. The certificate
/// is returned even if it cannot be stored.
pub(super) async fn request_next(channel: Channel, pin: Pin, certificate: &Path) -> Result<Credential, String> {
    let key = MachineKey::generate();
    let public_key = key.public().to_vec();
    let mut client = KeysClient::new(channel);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.renew(RenewCertificate { public_key })).await;
    let response = response.map_err(|_| "the master did not respond")?;
    let chain = response
        .map_err(|status| status.message().to_owned())?
        .into_inner()
        .certificates;
    let credential = Credential::new(key, chain.into_iter().map(Into::into).collect());
    if credential.pin() != Some(pin) || credential.machine().is_none() {
        return Err("the master's response has no certificate under the cluster's next key".to_owned());
    }
    let (file, text) = (next_file(certificate), credential.to_pem());
    write_or_warn(move || write_private(&file, text)).await;
    Ok(credential)
}

/// Replaces the certificate by `next`, and adds `earlier`, the pin of the old key, to `certificate.earlier`.
pub(super) async fn replace(certificate: &Path, earlier: Pin, next: &Credential) {
    let (certificate, text) = (certificate.to_owned(), next.to_pem());
    write_or_warn(move || {
        let file = replaced_pins_file(&certificate);
        let pins = fs::read_to_string(&file).unwrap_or_default();
        write_durably(&file, format!("{pins}{earlier}\n"))?;
        write_private(&certificate, text)?;
        fs::remove_file(next_file(&certificate))
    })
    .await;
}

async fn write_or_warn(write: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(
            %error,
            "key rotation: failed to store the agent's new certificate; a restart may need a new join token"
        );
    }
}
