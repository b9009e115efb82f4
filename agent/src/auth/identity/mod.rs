//! The agent's TLS identity: a certificate that the agent gets in exchange for a join token, and stores in its work
//! directory.
//!
//! An agent with a certificate connects to masters only over TLS, so an attacker cannot downgrade it to plaintext. An
//! agent with neither certificate nor token uses plaintext, if its cluster allows that. A *pin* is the fingerprint of
//! the cluster's key; both join tokens and certificates carry one.

mod join;
mod renewal;
mod tls;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use proffer_identity::{Credential, CredentialError, JoinRefusal, Kind, NotACredential, Pin, Token, client};
use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};

pub(crate) use join::JoinError;

use crate::auth::access::Access;

/// The agent's credentials for masters.
#[derive(Debug)]
pub(crate) struct Identity {
    file: PathBuf,
    credentials: Credentials,
    /// During a rotation of the cluster's key: a certificate signed by the next key.
    next: Option<Credential>,
    /// The handle through which the agent's own server gets each new certificate, to serve TLS with.
    access: Access,
}

#[derive(Debug)]
enum Credentials {
    /// The agent has neither a certificate nor a join token.
    Anonymous,
    /// The agent has a join token, and exchanges it for a certificate as soon as it reaches a master.
    Joining(Box<Token>),
    /// The agent has a certificate, signed by the cluster key with this pin.
    Certified(Pin, Arc<ClientConfig>),
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The certificate file is unreadable.
    #[error("failed to read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file is not a certificate.
    #[error("{} is not a valid certificate; delete the file and join again with a new token", path.display())]
    Corrupt { path: PathBuf, source: NotACredential },
    /// The join token is missing or malformed.
    #[error("--join-token")]
    Token(#[from] CredentialError),
    /// The token is not a join token for agents.
    #[error("--join-token")]
    Kind(#[from] JoinRefusal),
}

impl Identity {
    /// Loads the certificate from `file`. If the file exists, the join token is ignored, even if it is expired or
    /// unreadable. But if the token is for a new cluster key, the agent uses it to join again.
    ///
    /// # Errors
    /// Fails if the certificate is unusable, or if there is no certificate and the token is invalid.
    pub(crate) fn open(file: PathBuf, token: Option<&str>, access: Access) -> Result<Self, Error> {
        let credentials = match std::fs::read_to_string(&file) {
            Ok(text) => {
                let credential = Credential::from_pem(&text).map_err(|source| Error::Corrupt {
                    path: file.clone(),
                    source,
                })?;
                let token = token.and_then(|token| token_for_other_key(token, &credential));
                match token.filter(|token| !renewal::is_replaced_key(&file, token.pin)) {
                    Some(token) => Credentials::Joining(Box::new(token)),
                    None => Credentials::install(&credential, &access),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                match token.filter(|token| !token.trim().is_empty()) {
                    Some(token) => {
                        let token = Token::from_setting(token)?;
                        if token.kind != Kind::Agent {
                            let (is, wanted) = (token.kind, Kind::Agent);
                            return Err(JoinRefusal::Kind { is, wanted }.into());
                        }
                        Credentials::Joining(Box::new(token))
                    }
                    None => Credentials::Anonymous,
                }
            }
            Err(source) => return Err(Error::Read { path: file, source }),
        };
        let next = renewal::read_next(&file);
        Ok(Self {
            file,
            credentials,
            next,
            access,
        })
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Gets a certificate from a master, if the agent has a token and no certificate yet.
    pub(crate) async fn join(&mut self, endpoint: &Endpoint) -> Result<(), JoinError> {
        let Credentials::Joining(token) = &self.credentials else {
            return Ok(());
        };
        let credential = join::join(endpoint, token, self.file.clone()).await?;
        tracing::info!(file = %self.file.display(), "the agent has joined the cluster, and has a certificate now");
        self.credentials = Credentials::install(&credential, &self.access);
        if self.next.take().is_some() {
            renewal::remove_next(&self.file).await;
        }
        Ok(())
    }

    /// Connects to a master, over TLS if the agent has a certificate. See [`client::for_leader`] for `wants_leader`.
    pub(crate) async fn connect(&mut self, endpoint: &Endpoint, wants_leader: bool) -> Result<Channel, String> {
        let (pin, settings) = match &self.credentials {
            Credentials::Certified(pin, settings) if wants_leader => (*pin, client::for_leader(settings)),
            Credentials::Certified(pin, settings) => (*pin, settings.clone()),
            Credentials::Anonymous => return tls::connect_plaintext(endpoint).await,
            Credentials::Joining(_) => {
                return Err("the agent has not joined the cluster yet, so it has no certificate".to_owned());
            }
        };
        let connect_error = match tls::connect(endpoint, &settings).await {
            Ok(channel) => return Ok(channel),
            Err(connect_error) => connect_error,
        };
        let next = self.next.as_ref().filter(|_| connect_error.is_other_cluster);
        let Some((next, next_pin)) = next.and_then(|next| Some((next, next.pin()?))) else {
            return Err(connect_error.reason);
        };
        let connected = tls::connect(endpoint, &client::settings(next_pin, Some(next))).await;
        let channel = connected.map_err(|connect_error| connect_error.reason)?;
        renewal::replace(&self.file, pin, next).await;
        tracing::info!("switched to the certificate under the cluster's new key");
        self.credentials = Credentials::install(next, &self.access);
        self.next = None;
        Ok(channel)
    }

    /// Gets a certificate under the cluster's next key, which has this pin, unless the agent has one.
    pub(crate) async fn renew(&mut self, channel: Channel, pin: &str) {
        let (Credentials::Certified(..), Ok(pin)) = (&self.credentials, pin.parse()) else {
            return;
        };
        if self.next.as_ref().and_then(Credential::pin) == Some(pin) {
            return;
        }
        match renewal::request_next(channel, pin, &self.file).await {
            Ok(next) => self.next = Some(next),
            Err(reason) => tracing::warn!(
                reason,
                "key rotation: failed to get a certificate signed by the cluster's next key"
            ),
        }
    }
}

/// Parses the token if it is an agent's join token for a different key than the certificate's.
fn token_for_other_key(token: &str, credential: &Credential) -> Option<Token> {
    let token = Token::from_setting(token).ok()?;
    (token.kind == Kind::Agent && Some(token.pin) != credential.pin()).then_some(token)
}

impl Credentials {
    fn install(credential: &Credential, access: &Access) -> Self {
        access.set_certificate(credential);
        let pin = credential.pin().expect("a credential that was read has a pin");
        Credentials::Certified(pin, client::settings(pin, Some(credential)))
    }
}

#[cfg(test)]
mod tests {
    use proffer_identity::{Authority, JoinToken, Machine};

    use super::*;

    #[test]
    fn a_token_matters_only_without_a_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("certificate");
        let access = || Access::open(directory.path().join("access")).unwrap();
        let open = |token: Option<&str>| Identity::open(file.clone(), token, access());
        assert!(matches!(open(None).unwrap().credentials, Credentials::Anonymous));
        let authority = Authority::generate();
        let token = |kind| JoinToken::new(kind, None, None).sign(&authority).to_string();
        let agent = token(Kind::Agent);
        assert!(matches!(
            open(Some(&agent)).unwrap().credentials,
            Credentials::Joining(_)
        ));
        let of_file = directory.path().join("token");
        std::fs::write(&of_file, format!(" {agent}\n")).unwrap();
        let of_file = format!("@{}", of_file.display());
        assert!(matches!(
            open(Some(&of_file)).unwrap().credentials,
            Credentials::Joining(_)
        ));
        assert!(matches!(open(Some(&token(Kind::Master))), Err(Error::Kind(_))));
        assert!(matches!(open(Some(&agent[..40])), Err(Error::Token(_))));

        std::fs::write(
            &file,
            authority
                .issue_credential(&Machine::new_agent(authority.pin()))
                .to_pem(),
        )
        .unwrap();
        for token in [None, Some("@/gone"), Some(&agent[..40])] {
            let opened = open(token).unwrap();
            assert!(matches!(opened.credentials, Credentials::Certified(..)) && opened.access.tls().is_some());
        }
        let new_key = JoinToken::new(Kind::Agent, None, None).sign(&Authority::generate());
        assert!(matches!(
            open(Some(&new_key.to_string())).unwrap().credentials,
            Credentials::Joining(_)
        ));
        std::fs::write(&file, "something else").unwrap();
        assert!(matches!(open(None), Err(Error::Corrupt { .. })));
    }
}
