//! Token authentication: resolves a token to a principal, a task or the local administrator.
//!
//! `Access` holds the cluster's principals and their token hashes. `Authority` is the cluster key, from which the
//! secrets of administrator and task tokens are derived.

use std::time::SystemTime;

use proffer_identity::{Authority, Kind, Purpose, Token};
use proffer_master_core::{Access, Caller};
use proffer_units::{format_timestamp, unix_time};

use super::task_tokens;

/// A caller, with the expiry of its credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerIdentity {
    pub caller: Caller,
    /// The expiry, in milliseconds since the Unix epoch.
    pub ends_ms: Option<i64>,
    /// The id of a principal's token.
    pub token_id: Option<Vec<u8>>,
}

impl CallerIdentity {
    /// Returns the identity of a caller whose credential does not expire, or who has none.
    pub fn permanent(caller: Caller) -> Self {
        Self {
            caller,
            ends_ms: None,
            token_id: None,
        }
    }
}

/// An authentication failure. Details are revealed only to a caller with the correct secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// The credential was never issued, or was revoked.
    #[error("this credential is not accepted")]
    Unknown,
    #[error("the credential of {name} expired on {on}; an administrator can run \"proffer access renew {name}\"")]
    Expired { name: String, on: String },
}

/// Authenticates a token.
///
/// # Errors
/// The token is unknown, revoked or expired.
pub fn authenticate(
    token: &Token,
    access: &Access,
    authority: Option<&Authority>,
    now: SystemTime,
) -> Result<CallerIdentity, CredentialError> {
    let now_ms = milliseconds(now);
    match token.kind {
        Kind::Principal => {
            let (principal, entry) = access.token(&token.id).ok_or(CredentialError::Unknown)?;
            if !token.secret().has_hash(&entry.sha256) {
                return Err(CredentialError::Unknown);
            }
            Ok(CallerIdentity {
                caller: Caller::Principal(principal.name.as_str().into()),
                ends_ms: check_token(access, &principal.name, &token.id, now)?,
                token_id: Some(token.id.clone()),
            })
        }
        Kind::Administrator => {
            let authority = authority.ok_or(CredentialError::Unknown)?;
            let secret = authority.derive(Purpose::Administrators).secret(&token.id);
            let expiry = token.id[..].try_into().map(i64::from_be_bytes);
            match expiry {
                Ok(expiry) if secret.is(token.secret()) && expiry > now_ms => Ok(CallerIdentity {
                    caller: Caller::Administrator,
                    ends_ms: Some(expiry),
                    token_id: None,
                }),
                _ => Err(CredentialError::Unknown),
            }
        }
        Kind::Task => {
            let caller = authority.and_then(|authority| task_tokens::caller(authority, token));
            let caller = caller.ok_or(CredentialError::Unknown)?;
            Ok(CallerIdentity::permanent(caller))
        }
        Kind::Agent | Kind::Master | Kind::Scraper => Err(CredentialError::Unknown),
    }
}

/// Checks that a principal has a token with this id, and returns its expiry. The secret is not checked.
///
/// # Errors
/// The token was revoked or has expired.
pub fn check_token(access: &Access, name: &str, id: &[u8], now: SystemTime) -> Result<Option<i64>, CredentialError> {
    let stored = access.token(id).filter(|(principal, _)| principal.name == name);
    let (_, token) = stored.ok_or(CredentialError::Unknown)?;
    match token.ends_ms {
        Some(expiry) if expiry <= milliseconds(now) => Err(CredentialError::Expired {
            name: name.to_owned(),
            on: format_date(expiry),
        }),
        expiry => Ok(expiry),
    }
}

/// Issues a local administrator token.
pub(super) fn administrator(authority: &Authority, expiry: SystemTime) -> Token {
    let id = milliseconds(expiry).to_be_bytes();
    let secret = authority.derive(Purpose::Administrators).secret(&id);
    Token::new(Kind::Administrator, authority.pin(), id, secret)
}

pub fn milliseconds(time: SystemTime) -> i64 {
    unix_time::milliseconds(unix_time::from_system_time(time))
}

fn format_date(ms: i64) -> String {
    let time = format_timestamp(ms.div_euclid(1000));
    time.split('T').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proffer_identity::Secret;
    use proffer_master_core::{Config, Master};
    use proffer_proto::access::{self, Principal};
    use proffer_proto::internal::registry::Registry;

    use super::*;

    #[test]
    fn a_token_is_its_owners_as_long_as_it_is_valid() {
        let authority = Authority::generate();
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400 * 3);
        let token = |id: &[u8]| Token::new(Kind::Principal, authority.pin(), id, Secret::random());
        let (valid, ended, foreign) = (token(b"1"), token(b"2"), token(b"1"));
        let entry = |token: &Token, ends_ms| access::Token {
            id: token.id.clone(),
            sha256: token.secret().hash().to_vec(),
            issued_ms: 0,
            ends_ms,
        };
        let mut master = Master::new(Config::default());
        master.restore(Registry {
            principals: vec![Principal {
                name: "anna".to_owned(),
                tokens: vec![entry(&valid, None), entry(&ended, Some(86_400_000))],
                ..Principal::default()
            }],
            ..Registry::default()
        });
        let look = |token: &Token| authenticate(token, master.access(), Some(&authority), now);
        assert_eq!(look(&valid).unwrap().caller, Caller::Principal("anna".into()));
        let refused = look(&ended).unwrap_err().to_string();
        let expected =
            "the credential of anna expired on 1970-01-02; an administrator can run \"proffer access renew anna\"";
        assert_eq!(refused, expected);
        // A known id with a wrong secret gives the same error as an unknown id.
        assert_eq!(look(&foreign), Err(CredentialError::Unknown));
        assert_eq!(look(&token(b"3")), Err(CredentialError::Unknown));
    }

    #[test]
    fn every_master_knows_the_administrators_of_the_others() {
        let authority = Authority::generate();
        let other = Authority::from_pem(&authority.to_pem()).unwrap();
        let now = SystemTime::now();
        let access = Access::default();
        let token = administrator(&authority, now + Duration::from_secs(60));
        let owner = authenticate(&token, &access, Some(&other), now).unwrap();
        assert_eq!(owner.caller, Caller::Administrator);
        let later = now + Duration::from_secs(61);
        for refused in [
            authenticate(&token, &access, Some(&other), later),
            authenticate(&token, &access, Some(&Authority::generate()), now),
            authenticate(&token, &access, None, now),
        ] {
            assert_eq!(refused, Err(CredentialError::Unknown));
        }
    }
}
