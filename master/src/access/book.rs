//! Whose a credential is: a principal's of the registry, or the administrator's of a master's machine.

use std::time::SystemTime;

use proffer_identity::{Authority, Kind, Purpose, Token};
use proffer_master_core::{Access, Caller};
use proffer_units::{format_timestamp, unix_time};

use super::tasks;

/// Whose a credential is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// Who shows it.
    pub caller: Caller,
    /// When it ends, in milliseconds since 1970.
    pub ends_ms: Option<i64>,
}

/// Why a credential is of no use. Strangers learn nothing from it: only the owner of a valid secret hears more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nobody issued it, or it was revoked.
    #[error("this credential is not accepted")]
    Unknown,
    /// It was valid once.
    #[error("the credential of {name} expired on {on}; an administrator can run \"proffer access renew {name}\"")]
    Expired {
        /// Whose it is.
        name: String,
        /// The day.
        on: String,
    },
}

/// Looks a token up.
///
/// # Errors
/// It is not accepted.
pub fn owner_of(
    token: &Token,
    known: &Access,
    authority: Option<&Authority>,
    now: SystemTime,
) -> Result<Owner, Refusal> {
    let now_ms = milliseconds(now);
    match token.kind {
        Kind::Principal => {
            let (principal, entry) = known.token(&token.id).ok_or(Refusal::Unknown)?;
            if !token.secret().has_hash(&entry.sha256) {
                return Err(Refusal::Unknown);
            }
            if let Some(end) = entry.ends_ms.filter(|end| *end <= now_ms) {
                return Err(Refusal::Expired {
                    name: principal.name.clone(),
                    on: day(end),
                });
            }
            Ok(Owner {
                caller: Caller::Principal(principal.name.as_str().into()),
                ends_ms: entry.ends_ms,
            })
        }
        Kind::Administrator => {
            let authority = authority.ok_or(Refusal::Unknown)?;
            let secret = authority.derive(Purpose::Administrators).secret(&token.id);
            let end = token.id[..].try_into().map(i64::from_be_bytes);
            match end {
                Ok(end) if secret.is(token.secret()) && end > now_ms => Ok(Owner {
                    caller: Caller::Administrator,
                    ends_ms: Some(end),
                }),
                _ => Err(Refusal::Unknown),
            }
        }
        Kind::Task => {
            let caller = authority.and_then(|authority| tasks::caller(authority, token));
            let caller = caller.ok_or(Refusal::Unknown)?;
            Ok(Owner { caller, ends_ms: None })
        }
        Kind::Agent | Kind::Master | Kind::Scraper => Err(Refusal::Unknown),
    }
}

/// The token of whoever can read a master's work directory.
pub(super) fn administrator(authority: &Authority, ends: SystemTime) -> Token {
    let id = milliseconds(ends).to_be_bytes();
    let secret = authority.derive(Purpose::Administrators).secret(&id);
    Token::new(Kind::Administrator, authority.pin(), id, secret)
}

fn milliseconds(time: SystemTime) -> i64 {
    unix_time::milliseconds(unix_time::from_system_time(time))
}

fn day(ms: i64) -> String {
    let time = format_timestamp(ms.div_euclid(1000));
    time.split('T').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proffer_identity::Secret;
    use proffer_master_core::{Config, Master};
    use proffer_proto::access::{self, Principal};
    use proffer_proto::registry::Registry;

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
        let look = |token: &Token| owner_of(token, master.access(), Some(&authority), now);
        assert_eq!(look(&valid).unwrap().caller, Caller::Principal("anna".into()));
        let refused = look(&ended).unwrap_err().to_string();
        let expected =
            "the credential of anna expired on 1970-01-02; an administrator can run \"proffer access renew anna\"";
        assert_eq!(refused, expected);
        // The id is known and the secret is not, or nothing is known: the answer is the same.
        assert_eq!(look(&foreign), Err(Refusal::Unknown));
        assert_eq!(look(&token(b"3")), Err(Refusal::Unknown));
    }

    #[test]
    fn every_master_knows_the_administrators_of_the_others() {
        let authority = Authority::generate();
        let other = Authority::from_pem(&authority.to_pem()).unwrap();
        let now = SystemTime::now();
        let known = Access::default();
        let token = administrator(&authority, now + Duration::from_secs(60));
        let owner = owner_of(&token, &known, Some(&other), now).unwrap();
        assert_eq!(owner.caller, Caller::Administrator);
        let later = now + Duration::from_secs(61);
        for refused in [
            owner_of(&token, &known, Some(&other), later),
            owner_of(&token, &known, Some(&Authority::generate()), now),
            owner_of(&token, &known, None, now),
        ] {
            assert_eq!(refused, Err(Refusal::Unknown));
        }
    }
}
