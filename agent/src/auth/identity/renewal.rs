//! The agent's certificate while its cluster gets another key.
//!
//! `certificate.next` waits until a master shows the new key. `certificate.earlier` lists the pins of the keys that were replaced: a join
//! token of one of them may still be in the settings, and must not be taken for that of a new key.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use proffer_files::atomic::{write_durably, write_private};
use proffer_identity::{Credential, MachineKey, Pin};
use proffer_proto::access::RenewCertificate;
use proffer_proto::api::keys_client::KeysClient;
use tonic::transport::Channel;

/// All agents ask at once.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

fn next_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("next")
}

fn earlier_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("earlier")
}

/// The certificate that waits beside this one. One that cannot be read is none.
pub(super) fn read_next(certificate: &Path) -> Option<Credential> {
    Credential::from_pem(&fs::read_to_string(next_file(certificate)).ok()?).ok()
}

/// Removes the certificate that waits, if there is one. Whoever had the key that it was got under may have its key, too.
pub(super) async fn forget_next(certificate: &Path) {
    let _ = tokio::fs::remove_file(next_file(certificate)).await;
}

/// Whether the cluster had the key with this pin before.
pub(super) fn is_earlier(certificate: &Path, pin: Pin) -> bool {
    let earlier = fs::read_to_string(earlier_file(certificate)).unwrap_or_default();
    earlier.lines().any(|line| line.parse() == Ok(pin))
}

/// Gets a certificate of the key with this pin. Where it cannot be kept, it is good until the agent ends.
pub(super) async fn ask(channel: Channel, pin: Pin, certificate: &Path) -> Result<Credential, String> {
    let key = MachineKey::generate();
    let public_key = key.public().to_vec();
    let mut client = KeysClient::new(channel);
    let answer = tokio::time::timeout(ANSWER_WITHIN, client.renew(RenewCertificate { public_key })).await;
    let answer = answer.map_err(|_| "the master does not answer")?;
    let chain = answer
        .map_err(|status| status.message().to_owned())?
        .into_inner()
        .certificates;
    let credential = Credential::new(key, chain.into_iter().map(Into::into).collect());
    if credential.pin() != Some(pin) || credential.machine().is_none() {
        return Err("the master answers with no certificate of that key".to_owned());
    }
    let (file, text) = (next_file(certificate), credential.to_pem());
    write(move || write_private(&file, text)).await;
    Ok(credential)
}

/// Puts the next certificate in the place of the one of this pin.
pub(super) async fn replace(certificate: &Path, earlier: Pin, next: &Credential) {
    let (certificate, text) = (certificate.to_owned(), next.to_pem());
    write(move || {
        let file = earlier_file(&certificate);
        let pins = fs::read_to_string(&file).unwrap_or_default();
        write_durably(&file, format!("{pins}{earlier}\n"))?;
        write_private(&certificate, text)?;
        fs::remove_file(next_file(&certificate))
    })
    .await;
}

async fn write(write: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "the certificate of the cluster's new key cannot be kept: a restart may need a new join token");
    }
}
