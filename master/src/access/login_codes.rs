//! Login codes for the web UI, which replace typing a token. `proffer open` requests a single-use code.
//!
//! The browser presents the code in the login URL, and gets a session cookie for the user who requested the code. Only
//! hashes of the codes are kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use proffer_identity::{random, sha256};
use proffer_master_core::Caller;

use super::credentials::CallerIdentity;

/// How long a code can be used.
const CODE_TTL: Duration = Duration::from_secs(60);
const CODE_BYTES: usize = 16;
/// The most unused codes of one token. A further one replaces the oldest.
const CODES_PER_TOKEN_MAX: usize = 64;

type Hash = [u8; 32];

/// The user that a code logs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginUser {
    pub owner: CallerIdentity,
    /// The id of the token that the user presented.
    pub token: Vec<u8>,
}

/// The login codes of this master. Clones share them.
#[derive(Debug, Clone)]
pub struct LoginCodes(Arc<Codes>);

#[derive(Debug)]
struct Codes {
    /// The reusable code from the `page-code` setting.
    reusable: Option<Hash>,
    issued: Mutex<HashMap<Hash, IssuedCode>>,
}

#[derive(Debug)]
struct IssuedCode {
    user: LoginUser,
    expires_at: Instant,
}

impl LoginCodes {
    /// Creates the set, with an optional reusable code for the administrator.
    pub fn new(reusable: Option<&str>) -> Self {
        Self(Arc::new(Codes {
            reusable: reusable.map(hash),
            issued: Mutex::default(),
        }))
    }

    /// Issues a single-use code that is valid for one minute.
    pub fn issue(&self, user: LoginUser, now: Instant) -> String {
        let code = URL_SAFE_NO_PAD.encode(random::<CODE_BYTES>());
        let expires_at = now + CODE_TTL;
        let mut issued = self.0.issued.lock();
        issued.retain(|_, issued| issued.expires_at > now);
        let own = issued.iter().filter(|(_, issued)| issued.user.token == user.token);
        let own = Vec::from_iter(own.map(|(hash, issued)| (issued.expires_at, *hash)));
        if let Some((_, oldest)) = own.iter().min().filter(|_| own.len() >= CODES_PER_TOKEN_MAX) {
            issued.remove(oldest);
        }
        issued.insert(hash(&code), IssuedCode { user, expires_at });
        code
    }

    /// Returns the user of a valid code, and invalidates a single-use code.
    pub fn redeem(&self, code: &str, now: Instant) -> Option<LoginUser> {
        let hash = hash(code);
        if self.0.reusable == Some(hash) {
            let caller = Caller::Administrator;
            return Some(LoginUser {
                owner: CallerIdentity::permanent(caller),
                token: Vec::new(),
            });
        }
        let issued = self.0.issued.lock().remove(&hash)?;
        (issued.expires_at > now).then_some(issued.user)
    }
}

fn hash(code: &str) -> Hash {
    sha256(code.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_not_after_a_minute() {
        let anna = LoginUser {
            owner: CallerIdentity::permanent(Caller::Principal("anna".into())),
            token: b"1".to_vec(),
        };
        let codes = LoginCodes::new(None);
        let now = Instant::now();
        let code = codes.issue(anna.clone(), now);
        assert_eq!(codes.redeem("", now), None);
        assert_eq!(codes.redeem(&code, now + CODE_TTL / 2), Some(anna.clone()));
        assert_eq!(codes.redeem(&code, now + CODE_TTL / 2), None);
        let code = codes.issue(anna, now);
        assert_eq!(codes.redeem(&code, now + CODE_TTL), None);
    }

    #[test]
    fn many_codes_replace_only_the_oldest_of_the_same_token() {
        let (codes, start) = (LoginCodes::new(None), Instant::now());
        let issue = |number: usize| {
            let user = LoginUser {
                owner: CallerIdentity::permanent(Caller::Administrator),
                token: vec![u8::from(number > 0)],
            };
            codes.issue(user, start + Duration::from_millis(number as u64))
        };
        let issued = Vec::from_iter((0..=CODES_PER_TOKEN_MAX + 1).map(issue));
        let is_valid = |number: usize| codes.redeem(&issued[number], start).is_some();
        assert_eq!([0, 1, 2].map(is_valid), [true, false, true]);
    }

    #[test]
    fn the_code_of_the_setting_works_as_long_as_the_master() {
        let codes = LoginCodes::new(Some("code"));
        for later in [Duration::ZERO, 1000 * CODE_TTL] {
            let user = codes.redeem("code", Instant::now() + later);
            assert_eq!(user.map(|user| user.owner.caller), Some(Caller::Administrator));
        }
        assert_eq!(codes.redeem("other", Instant::now()), None);
    }
}
