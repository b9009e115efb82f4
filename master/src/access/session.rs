//! Sessions of people at browsers: a cookie says whose it is and until when, and every master with the key of the cluster can check it.
//!
//! There is no secret in a cookie that could be used elsewhere. It ends with the token that it was made of.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{COOKIE, HeaderMap};
use proffer_identity::{Authority, Purpose};
use proffer_master_core::{Access, Caller};
use proffer_units::unix_time;
use serde::{Deserialize, Serialize};

use super::book::Owner;
use super::page_codes::Visitor;

/// Nobody stays longer without showing a credential again.
pub const LASTS: Duration = Duration::from_secs(12 * 60 * 60);

/// What a cookie says.
#[derive(Debug, Serialize, Deserialize)]
struct Session {
    /// The name of a principal; none for the administrator.
    name: Option<String>,
    /// The id of the token that was shown.
    token: Vec<u8>,
    /// When it ends, in milliseconds since 1970.
    ends_ms: i64,
}

/// The name of the cookie. Browsers send cookies to every port of a host, so clusters have names of their own.
pub fn cookie(authority: &Authority) -> String {
    let pin: String = authority.pin().to_string().chars().take(8).collect();
    format!("proffer-{pin}")
}

/// The value of a cookie for somebody, and how long it is good for. Tasks have none.
pub fn begin(authority: &Authority, visitor: Visitor, now: SystemTime) -> Option<(String, Duration)> {
    let Visitor { owner, token } = visitor;
    let name = match &owner.caller {
        Caller::Principal(name) => Some(name.to_string()),
        Caller::Administrator => None,
        Caller::Unknown(_) | Caller::Task(_) => return None,
    };
    let now_ms = milliseconds(now);
    let last = now_ms.saturating_add(i64::try_from(LASTS.as_millis()).unwrap_or(i64::MAX));
    let ends_ms = owner.ends_ms.map_or(last, |ends| ends.min(last));
    let session = Session { name, token, ends_ms };
    let said = serde_json::to_vec(&session).ok()?;
    let mac = authority.derive(Purpose::Sessions).mac(&said);
    let value = format!("{}.{}", URL_SAFE_NO_PAD.encode(said), URL_SAFE_NO_PAD.encode(mac));
    let lasts = u64::try_from(ends_ms - now_ms).unwrap_or_default();
    Some((value, Duration::from_millis(lasts)))
}

/// Whose session the cookies of a request are, if it has not ended.
pub fn owner(authority: &Authority, known: &Access, headers: &HeaderMap, now: SystemTime) -> Option<Owner> {
    let (said, mac) = value(authority, headers)?.split_once('.')?;
    let (said, mac) = (URL_SAFE_NO_PAD.decode(said).ok()?, URL_SAFE_NO_PAD.decode(mac).ok()?);
    if !authority.derive(Purpose::Sessions).made(&said, &mac) {
        return None;
    }
    let session: Session = serde_json::from_slice(&said).ok()?;
    let now_ms = milliseconds(now);
    if session.ends_ms <= now_ms {
        return None;
    }
    let caller = match session.name {
        None => Caller::Administrator,
        Some(name) => {
            let (principal, token) = known.token(&session.token)?;
            let is_valid = principal.name == name && token.ends_ms.is_none_or(|ends| ends > now_ms);
            is_valid.then(|| Caller::Principal(name.as_str().into()))?
        }
    };
    Some(Owner {
        caller,
        ends_ms: Some(session.ends_ms),
    })
}

/// The value of the cookie, whether or not it is good.
fn value<'a>(authority: &Authority, headers: &'a HeaderMap) -> Option<&'a str> {
    let name = cookie(authority);
    let cookies = headers.get_all(COOKIE).iter().filter_map(|header| header.to_str().ok());
    let mut pairs = cookies
        .flat_map(|header| header.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs.find_map(|(known, value)| (known == name).then_some(value))
}

fn milliseconds(time: SystemTime) -> i64 {
    unix_time::milliseconds(unix_time::from_system_time(time))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proffer_master_core::{Config, Master};
    use proffer_proto::access::{self, Principal};
    use proffer_proto::registry::Registry;

    use super::*;

    fn cookies(authority: &Authority, value: &str) -> HeaderMap {
        let header = format!("proffer-theme=dark; {}={value}", cookie(authority));
        HeaderMap::from_iter([(COOKIE, HeaderValue::from_str(&header).unwrap())])
    }

    #[test]
    fn a_session_ends_with_its_token_and_is_nobody_else_s() {
        let authority = Authority::generate();
        let now = SystemTime::now();
        let token = b"1".to_vec();
        let registry = |tokens| Registry {
            principals: vec![Principal {
                name: "anna".to_owned(),
                tokens,
                ..Principal::default()
            }],
            ..Registry::default()
        };
        let entry = access::Token {
            id: token.clone(),
            ..access::Token::default()
        };
        let mut master = Master::new(Config::default());
        master.restore(registry(vec![entry]));
        let anna = Owner {
            caller: Caller::Principal("anna".into()),
            ends_ms: None,
        };
        let visitor = Visitor {
            owner: anna.clone(),
            token,
        };
        let (value, lasts) = begin(&authority, visitor, now).unwrap();
        assert_eq!(lasts, LASTS);
        let headers = cookies(&authority, &value);
        let look = |master: &Master, now| owner(&authority, master.access(), &headers, now).map(|owner| owner.caller);
        assert_eq!(look(&master, now), Some(anna.caller.clone()));
        assert_eq!(look(&master, now + LASTS), None);
        let changed = format!("x{}", &value[1..]);
        assert_eq!(
            owner(&authority, master.access(), &cookies(&authority, &changed), now),
            None
        );
        let other = Authority::generate();
        assert_eq!(owner(&other, master.access(), &cookies(&other, &value), now), None);
        master.restore(registry(Vec::new()));
        assert_eq!(look(&master, now), None, "the token was revoked");
    }
}
