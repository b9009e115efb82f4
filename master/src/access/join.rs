//! Join requests: validates a join token and issues an agent certificate or the cluster key.
//!
//! A join token lets a new machine enter the cluster. A limited-use token is "spent" by a registry change that counts
//! one use.

use std::time::SystemTime;

use proffer_identity::{Authority, JoinRefusal, JoinToken, Kind, Machine, NotAPublicKey, Token, TokenError};
use proffer_proto::access::{JoinAnswer, JoinRequest};
use proffer_proto::internal::registry::SpendToken;
use proffer_units::{format_timestamp, unix_time};

/// An approved join request.
#[derive(Debug)]
pub struct Admission {
    /// The response for the joining machine. It may be sent only after the `spend` change, if there is one, is
    /// committed.
    pub response: JoinAnswer,
    /// The registry change that records the use of a limited-use token.
    pub spend: Option<SpendToken>,
    pub token: Vec<u8>,
}

/// The reason for rejecting a join request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Malformed(#[from] TokenError),
    /// The token is of the wrong kind, or was not issued by this cluster.
    #[error("{0}")]
    Token(JoinRefusal),
    /// The token has expired. The value is its expiry time.
    #[error("this join token expired at {}; create a new one with `proffer access join`", format_time(.0))]
    Expired(SystemTime),
    #[error("this join token is used up or revoked; create a new one with `proffer access join`")]
    Spent,
    #[error("public_key: {0}")]
    PublicKey(#[from] NotAPublicKey),
}

/// Validates a join request. The registry checks the token's use limit later.
///
/// # Errors
/// The token or the public key is invalid.
pub fn admit(authority: &Authority, request: &JoinRequest, now: SystemTime) -> Result<Admission, JoinError> {
    let token: Token = request.token.parse()?;
    let expected_kind = match request.public_key {
        Some(_) => Kind::Agent,
        None => Kind::Master,
    };
    let join_token = JoinToken::check(&token, authority, expected_kind, now).map_err(|error| match error {
        JoinRefusal::Ended(at) => JoinError::Expired(at),
        other => JoinError::Token(other),
    })?;
    let response = match &request.public_key {
        Some(public_key) => certify_agent(authority, public_key)?,
        None => JoinAnswer {
            certificates: Vec::new(),
            cluster_key: Some(authority.to_pem()),
        },
    };
    let spend = join_token.uses.map(|uses| SpendToken {
        id: token.id.clone().into(),
        uses_max: u32::from(uses),
        at_ms: milliseconds(now),
        ends_ms: join_token.ends.map(milliseconds),
    });
    Ok(Admission {
        response,
        spend,
        token: token.id,
    })
}

/// Issues an agent certificate with a new id.
pub(super) fn certify_agent(authority: &Authority, public_key: &[u8]) -> Result<JoinAnswer, NotAPublicKey> {
    let certificate = authority.certify(&Machine::new_agent(authority.pin()), public_key)?;
    Ok(JoinAnswer {
        certificates: vec![certificate.to_vec(), authority.certificate().to_vec()],
        cluster_key: None,
    })
}

fn format_time(time: &SystemTime) -> String {
    format_timestamp(seconds(*time))
}

fn milliseconds(time: SystemTime) -> i64 {
    seconds(time).saturating_mul(1000)
}

fn seconds(time: SystemTime) -> i64 {
    i64::try_from(unix_time::from_system_time(time).as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proffer_identity::MachineKey;

    use super::*;

    #[test]
    fn agents_get_a_certificate_and_masters_the_key() {
        let (authority, now) = (Authority::generate(), SystemTime::now());
        let request = |kind, ends, public_key: Option<&[u8]>| JoinRequest {
            token: JoinToken::new(kind, ends, Some(1)).sign(&authority).to_string(),
            public_key: public_key.map(<[u8]>::to_vec),
        };
        let key = MachineKey::generate();
        let agent = admit(&authority, &request(Kind::Agent, None, Some(key.public())), now).unwrap();
        assert_eq!(agent.response.certificates.len(), 2);
        assert_eq!(agent.response.cluster_key, None);
        assert_eq!(agent.spend.map(|spend| spend.uses_max), Some(1));
        let master = admit(&authority, &request(Kind::Master, None, None), now).unwrap();
        assert_eq!(master.response.cluster_key, Some(authority.to_pem()));

        let refused = |request: &JoinRequest| admit(&authority, request, now).unwrap_err().to_string();
        let wrong_kind = refused(&request(Kind::Agent, None, None));
        assert_eq!(wrong_kind, "this token is for agents, not for masters");
        let ended = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400 + 60);
        let ended = refused(&request(Kind::Agent, Some(ended), Some(key.public())));
        assert!(ended.contains("expired at 1970-01-02T00:01:00Z"), "{ended}");
        assert!(refused(&request(Kind::Agent, None, Some(b"key"))).starts_with("public_key: "));
        assert!(refused(&JoinRequest::default()).contains("empty"));
    }
}
