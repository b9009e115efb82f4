//! Joining a cluster: the exchange of a join token for a certificate.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use proffer_files::atomic::write_private;
use proffer_identity::{Credential, MachineKey, Token, client};
use proffer_proto::access::JoinRequest;
use proffer_proto::api::joining_client::JoiningClient;
use tonic::Status;
use tonic::transport::Endpoint;

use super::tls;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) enum JoinError {
    /// The connection failed or timed out, or the certificate was invalid or could not be stored.
    Unreachable(String),
    /// The master rejected the request.
    Status(Status),
}

/// Generates a key pair, gets a certificate for it from the master, and stores both durably in `file`. The master is
/// authenticated by `token.pin`, the fingerprint of the cluster's key.
pub(super) async fn join(endpoint: &Endpoint, token: &Token, file: PathBuf) -> Result<Credential, JoinError> {
    let channel = tls::connect(endpoint, &client::settings(token.pin, None)).await;
    let channel = channel.map_err(|error| JoinError::Unreachable(error.reason))?;
    let key = MachineKey::generate();
    let request = JoinRequest {
        token: token.to_string(),
        public_key: Some(key.public().to_vec()),
    };
    let mut client = JoiningClient::new(channel);
    let response = match tokio::time::timeout(RESPONSE_TIMEOUT, client.join(request)).await {
        Ok(response) => response.map_err(JoinError::Status)?.into_inner(),
        Err(_) => return Err(JoinError::Unreachable("the master did not respond".to_owned())),
    };
    let chain = response.certificates.into_iter().map(Into::into).collect();
    let credential = Credential::new(key, chain);
    if credential.pin() != Some(token.pin) || credential.machine().is_none() {
        return Err(JoinError::Unreachable(
            "the master's response has no certificate of this cluster".to_owned(),
        ));
    }
    let text = credential.to_pem();
    let path = file.display().to_string();
    let written = tokio::task::spawn_blocking(move || write_private(&file, text)).await;
    let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
    written.map_err(|error| JoinError::Unreachable(format!("failed to write {path}: {error}")))?;
    Ok(credential)
}
