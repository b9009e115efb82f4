//! The agent's certificate. The agent gets it for a token when it joins, and keeps it in its work directory.
//!
//! An agent with a certificate speaks to masters only over TLS, whatever answers at their addresses. So nobody in
//! between can make it fall back to plain text. An agent with neither certificate nor token speaks without TLS, as long
//! as its cluster allows that.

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

/// Who the agent is to masters.
#[derive(Debug)]
pub(crate) struct Identity {
    /// Where the certificate is kept.
    file: PathBuf,
    standing: Standing,
    /// A certificate of the key that the cluster is about to get.
    next: Option<Credential>,
    /// What depends on the certificate at the agent's port.
    access: Access,
}

#[derive(Debug)]
enum Standing {
    /// It has nothing to show.
    Unknown,
    /// It joins as soon as it reaches a master.
    Joining(Box<Token>),
    /// It has a certificate.
    Known(Pin, Arc<ClientConfig>),
}

/// Why the agent cannot say who it is.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file of the certificate cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The file holds something else.
    #[error("{}; without this file the agent joins again, with a new token", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What would be accepted.
        source: NotACredential,
    },
    /// There is no token where one should be.
    #[error("--join-token")]
    Token(#[from] CredentialError),
    /// The token is for something else.
    #[error("--join-token")]
    Kind(#[from] JoinRefusal),
}

impl Identity {
    /// Reads the certificate. If there is one, the token matters only where the cluster has another key now: it may have ended, and its
    /// file may be gone.
    ///
    /// # Errors
    /// The certificate cannot be used, or the token that is needed in its place.
    pub(crate) fn open(file: PathBuf, token: Option<&str>, access: Access) -> Result<Self, Error> {
        let standing = match std::fs::read_to_string(&file) {
            Ok(text) => {
                let credential = Credential::from_pem(&text).map_err(|source| Error::Damaged {
                    path: file.clone(),
                    source,
                })?;
                let token = token.and_then(|token| of_other_key(token, &credential));
                match token.filter(|token| !renewal::is_earlier(&file, token.pin)) {
                    Some(token) => Standing::Joining(Box::new(token)),
                    None => Standing::of(&credential, &access),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                match token.filter(|token| !token.trim().is_empty()) {
                    Some(token) => {
                        let token = Token::of_setting(token)?;
                        if token.kind != Kind::Agent {
                            let (is, wanted) = (token.kind, Kind::Agent);
                            return Err(JoinRefusal::Kind { is, wanted }.into());
                        }
                        Standing::Joining(Box::new(token))
                    }
                    None => Standing::Unknown,
                }
            }
            Err(source) => return Err(Error::Read { path: file, source }),
        };
        let next = renewal::read_next(&file);
        Ok(Self {
            file,
            standing,
            next,
            access,
        })
    }

    /// Who may call the agent's port.
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Gets a certificate from a master, if the agent has a token and no certificate yet.
    ///
    /// # Errors
    /// The master cannot be reached, or refuses the token.
    pub(crate) async fn join(&mut self, endpoint: &Endpoint) -> Result<(), JoinError> {
        let Standing::Joining(token) = &self.standing else {
            return Ok(());
        };
        let credential = join::join(endpoint, token, self.file.clone()).await?;
        tracing::info!(file = %self.file.display(), "the agent has joined the cluster, and has a certificate now");
        self.standing = Standing::of(&credential, &self.access);
        if self.next.take().is_some() {
            renewal::forget_next(&self.file).await;
        }
        Ok(())
    }

    /// Connects to a master, over TLS where the agent has a certificate. See [`client::for_leader`] for `wants_leader`.
    ///
    /// # Errors
    /// Why there is no connection, for people.
    pub(crate) async fn connect(&mut self, endpoint: &Endpoint, wants_leader: bool) -> Result<Channel, String> {
        let (pin, settings) = match &self.standing {
            Standing::Known(pin, settings) if wants_leader => (*pin, client::for_leader(settings)),
            Standing::Known(pin, settings) => (*pin, settings.clone()),
            Standing::Unknown => return tls::connect_plainly(endpoint).await,
            Standing::Joining(_) => return Err("the agent has not joined yet".to_owned()),
        };
        let refused = match tls::connect(endpoint, &settings).await {
            Ok(channel) => return Ok(channel),
            Err(refused) => refused,
        };
        let next = self.next.as_ref().filter(|_| refused.is_other_cluster);
        let Some((next, next_pin)) = next.and_then(|next| Some((next, next.pin()?))) else {
            return Err(refused.reason);
        };
        let connected = tls::connect(endpoint, &client::settings(next_pin, Some(next))).await;
        let channel = connected.map_err(|refused| refused.reason)?;
        renewal::replace(&self.file, pin, next).await;
        tracing::info!("the cluster has a new key, and the agent a certificate of it");
        self.standing = Standing::of(next, &self.access);
        self.next = None;
        Ok(channel)
    }

    /// The master at the end of this channel says which key comes next: gets a certificate of it, unless there is one.
    pub(crate) async fn renew(&mut self, channel: Channel, pin: &str) {
        let (Standing::Known(..), Ok(pin)) = (&self.standing, pin.parse()) else {
            return;
        };
        if self.next.as_ref().and_then(Credential::pin) == Some(pin) {
            return;
        }
        match renewal::ask(channel, pin, &self.file).await {
            Ok(next) => self.next = Some(next),
            Err(reason) => tracing::warn!(reason, "the agent gets no certificate of the cluster's next key"),
        }
    }
}

/// A token that is for agents of a cluster with another key than that of the certificate.
fn of_other_key(token: &str, credential: &Credential) -> Option<Token> {
    let token = Token::of_setting(token).ok()?;
    (token.kind == Kind::Agent && Some(token.pin) != credential.pin()).then_some(token)
}

impl Standing {
    fn of(credential: &Credential, access: &Access) -> Self {
        access.certify(credential);
        let pin = credential.pin().expect("a credential that was read has a pin");
        Standing::Known(pin, client::settings(pin, Some(credential)))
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
        assert!(matches!(open(None).unwrap().standing, Standing::Unknown));
        let authority = Authority::generate();
        let token = |kind| JoinToken::new(kind, None, None).sign(&authority).to_string();
        let agent = token(Kind::Agent);
        assert!(matches!(open(Some(&agent)).unwrap().standing, Standing::Joining(_)));
        let of_file = directory.path().join("token");
        std::fs::write(&of_file, format!(" {agent}\n")).unwrap();
        let of_file = format!("@{}", of_file.display());
        assert!(matches!(open(Some(&of_file)).unwrap().standing, Standing::Joining(_)));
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
            assert!(matches!(opened.standing, Standing::Known(..)) && opened.access.tls().is_some());
        }
        let new_key = JoinToken::new(Kind::Agent, None, None).sign(&Authority::generate());
        assert!(matches!(
            open(Some(&new_key.to_string())).unwrap().standing,
            Standing::Joining(_)
        ));
        std::fs::write(&file, "something else").unwrap();
        assert!(matches!(open(None), Err(Error::Damaged { .. })));
    }
}
