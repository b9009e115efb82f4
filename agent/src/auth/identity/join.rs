//! A token becomes a certificate.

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

const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// Why the agent has not joined.
#[derive(Debug)]
pub(crate) enum JoinError {
    /// There was no connection, or no answer.
    Unreached(String),
    /// The master answered with this.
    Status(Status),
}

/// Makes a key, has it certified, and keeps both durably.
pub(super) async fn join(endpoint: &Endpoint, token: &Token, file: PathBuf) -> Result<Credential, JoinError> {
    let channel = tls::connect(endpoint, &client::settings(token.pin, None)).await;
    let channel = channel.map_err(|refused| JoinError::Unreached(refused.reason))?;
    let key = MachineKey::generate();
    let request = JoinRequest {
        token: token.to_string(),
        public_key: Some(key.public().to_vec()),
    };
    let mut client = JoiningClient::new(channel);
    let answer = match tokio::time::timeout(ANSWER_WITHIN, client.join(request)).await {
        Ok(answer) => answer.map_err(JoinError::Status)?.into_inner(),
        Err(_) => return Err(JoinError::Unreached("the master does not answer".to_owned())),
    };
    let chain = answer.certificates.into_iter().map(Into::into).collect();
    let credential = Credential::new(key, chain);
    if credential.pin() != Some(token.pin) || credential.machine().is_none() {
        return Err(JoinError::Unreached(
            "the master answers with no certificate of this cluster".to_owned(),
        ));
    }
    let text = credential.to_pem();
    let path = file.display().to_string();
    let written = tokio::task::spawn_blocking(move || write_private(&file, text)).await;
    let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
    written.map_err(|error| JoinError::Unreached(format!("cannot write {path}: {error}")))?;
    Ok(credential)
}
