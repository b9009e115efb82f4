//! Browser sessions. A signed cookie holds the user and the expiry, and any master with the cluster key can verify it.
//!
//! A cookie contains no secret that is usable elsewhere. The session ends when the token used to log in expires or is
//! revoked.
//!
//! Browsers send a cookie to every port of its host name, where a task may listen. So a session is bound to the
//! browser's address, if the master knows it.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{COOKIE, HeaderMap};
use proffer_identity::{Authority, Purpose};
use proffer_master_core::{Access, Caller};
use serde::{Deserialize, Serialize};

use super::credentials::{CallerIdentity, check_token, milliseconds};
use super::login_codes::LoginUser;

/// The maximum session lifetime.
pub const SESSION_TTL: Duration = Duration::from_secs(12 * 60 * 60);

/// The cookie's payload.
#[derive(Debug, Serialize, Deserialize)]
struct Session {
    /// The principal, or `None` for the administrator.
    name: Option<String>,
    /// The id of the token used to log in.
    token: Vec<u8>,
    /// The expiry, in milliseconds since the Unix epoch.
    ends_ms: i64,
    /// The browser's address at the login.
    address: Option<IpAddr>,
}

/// Returns the cookie's name. It is unique to the cluster, because browsers send cookies to every port of a host.
pub fn cookie_name(authority: &Authority) -> String {
    let pin: String = authority.pin().to_string().chars().take(8).collect();
    format!("proffer-{pin}")
}

/// Starts a session, and returns the cookie's value and lifetime. Returns `None` for a task or an unauthenticated
/// caller, which cannot log in.
pub fn start_session(
    authority: &Authority,
    user: LoginUser,
    address: Option<IpAddr>,
    now: SystemTime,
) -> Option<(String, Duration)> {
    let LoginUser { owner, token } = user;
    let name = match &owner.caller {
        Caller::Principal(name) => Some(name.to_string()),
        Caller::Administrator => None,
        Caller::Unknown(_) | Caller::Task(_) => return None,
    };
    let now_ms = milliseconds(now);
    let latest_expiry = now_ms.saturating_add(i64::try_from(SESSION_TTL.as_millis()).unwrap_or(i64::MAX));
    let ends_ms = owner.ends_ms.map_or(latest_expiry, |expiry| expiry.min(latest_expiry));
    let session = Session {
        name,
        token,
        ends_ms,
        address,
    };
    let payload = serde_json::to_vec(&session).ok()?;
    let mac = authority.derive(Purpose::Sessions).mac(&payload);
    let value = format!("{}.{}", URL_SAFE_NO_PAD.encode(payload), URL_SAFE_NO_PAD.encode(mac));
    let lifetime = u64::try_from(ends_ms - now_ms).unwrap_or_default();
    Some((value, Duration::from_millis(lifetime)))
}

/// Authenticates a request by its session cookie. `source` is `None` if another master has checked it.
pub fn owner(
    authority: &Authority,
    access: &Access,
    headers: &HeaderMap,
    source: Option<IpAddr>,
    now: SystemTime,
) -> Option<CallerIdentity> {
    let (payload, mac) = value(authority, headers)?.split_once('.')?;
    let (payload, mac) = (URL_SAFE_NO_PAD.decode(payload).ok()?, URL_SAFE_NO_PAD.decode(mac).ok()?);
    if !authority.derive(Purpose::Sessions).verify(&payload, &mac) {
        return None;
    }
    let session: Session = serde_json::from_slice(&payload).ok()?;
    let now_ms = milliseconds(now);
    let is_elsewhere = session
        .address
        .zip(source)
        .is_some_and(|(bound, source)| is_other_client(bound, source));
    if session.ends_ms <= now_ms || is_elsewhere {
        return None;
    }
    let (caller, token_id) = match session.name {
        None => (Caller::Administrator, None),
        Some(name) => {
            check_token(access, &name, &session.token, now).ok()?;
            (Caller::Principal(name.into()), Some(session.token))
        }
    };
    Some(CallerIdentity {
        caller,
        ends_ms: Some(session.ends_ms),
        token_id,
    })
}

/// One browser may alternate between IPv4 and IPv6, and between the temporary IPv6 addresses of its /64 network.
fn is_other_client(bound: IpAddr, source: IpAddr) -> bool {
    match (bound, source) {
        (IpAddr::V4(bound), IpAddr::V4(source)) => bound != source,
        (IpAddr::V6(bound), IpAddr::V6(source)) => bound.segments()[..4] != source.segments()[..4],
        _ => source.is_loopback(),
    }
}

/// Returns the cookie's value without verifying it.
fn value<'a>(authority: &Authority, headers: &'a HeaderMap) -> Option<&'a str> {
    let name = cookie_name(authority);
    let cookies = headers.get_all(COOKIE).iter().filter_map(|header| header.to_str().ok());
    let mut pairs = cookies
        .flat_map(|header| header.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs.find_map(|(key, value)| (key == name).then_some(value))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proffer_master_core::{Config, Master};
    use proffer_proto::access::{self, Principal};
    use proffer_proto::internal::registry::Registry;

    use super::*;

    fn cookies(authority: &Authority, value: &str) -> HeaderMap {
        let header = format!("proffer-theme=dark; {}={value}", cookie_name(authority));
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
        let anna = CallerIdentity::permanent(Caller::Principal("anna".into()));
        let user = LoginUser {
            owner: anna.clone(),
            token,
        };
        let browser = Some(IpAddr::from([10, 0, 0, 7]));
        let (value, lifetime) = start_session(&authority, user, browser, now).unwrap();
        assert_eq!(lifetime, SESSION_TTL);
        let headers = cookies(&authority, &value);
        let look =
            |master: &Master, now| owner(&authority, master.access(), &headers, browser, now).map(|owner| owner.caller);
        assert_eq!(look(&master, now), Some(anna.caller.clone()));
        assert_eq!(look(&master, now + SESSION_TTL), None);
        let elsewhere = Some(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(owner(&authority, master.access(), &headers, elsewhere, now), None);
        assert!(owner(&authority, master.access(), &headers, None, now).is_some());
        let over_ipv6 = "fd66::7".parse().ok();
        assert!(owner(&authority, master.access(), &headers, over_ipv6, now).is_some());
        let changed = format!("x{}", &value[1..]);
        assert_eq!(
            owner(
                &authority,
                master.access(),
                &cookies(&authority, &changed),
                browser,
                now
            ),
            None
        );
        let other = Authority::generate();
        assert_eq!(
            owner(&other, master.access(), &cookies(&other, &value), browser, now),
            None
        );
        master.restore(registry(Vec::new()));
        assert_eq!(look(&master, now), None, "the token was revoked");
    }
}
