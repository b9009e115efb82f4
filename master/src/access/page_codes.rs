//! Codes with which browsers log in to the web pages where nobody types a token: `proffer open` gets one for a single use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use proffer_identity::{random, sha256};
use proffer_master_core::Caller;

use super::book::Owner;

/// How long a code can be used.
const LASTS: Duration = Duration::from_secs(60);
const CODE_BYTES: usize = 16;

type Hash = [u8; 32];

/// Whom a code logs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visitor {
    /// Who it is.
    pub owner: Owner,
    /// The id of the token that he has shown.
    pub token: Vec<u8>,
}

/// The codes of this master. Clones know the same ones.
#[derive(Debug, Clone)]
pub struct PageCodes(Arc<Codes>);

#[derive(Debug)]
struct Codes {
    /// That of the setting `page-code`.
    lasting: Option<Hash>,
    issued: Mutex<HashMap<Hash, Issued>>,
}

#[derive(Debug)]
struct Issued {
    visitor: Visitor,
    ends: Instant,
}

impl PageCodes {
    /// There may be a code that logs the administrator in as often as it is shown.
    pub fn new(lasting: Option<&str>) -> Self {
        Self(Arc::new(Codes {
            lasting: lasting.map(hash),
            issued: Mutex::default(),
        }))
    }

    /// A code that is good for one use within a minute.
    pub fn issue(&self, visitor: Visitor, now: Instant) -> String {
        let code = URL_SAFE_NO_PAD.encode(random::<CODE_BYTES>());
        let ends = now + LASTS;
        let mut issued = self.0.issued.lock();
        issued.retain(|_, issued| issued.ends > now);
        issued.insert(hash(&code), Issued { visitor, ends });
        code
    }

    /// Whom a code logs in, if it is good.
    pub fn redeem(&self, code: &str, now: Instant) -> Option<Visitor> {
        let hash = hash(code);
        if self.0.lasting == Some(hash) {
            let caller = Caller::Administrator;
            return Some(Visitor {
                owner: Owner { caller, ends_ms: None },
                token: Vec::new(),
            });
        }
        let issued = self.0.issued.lock().remove(&hash)?;
        (issued.ends > now).then_some(issued.visitor)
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
        let anna = Visitor {
            owner: Owner {
                caller: Caller::Principal("anna".into()),
                ends_ms: None,
            },
            token: b"1".to_vec(),
        };
        let codes = PageCodes::new(None);
        let now = Instant::now();
        let code = codes.issue(anna.clone(), now);
        assert_eq!(codes.redeem("", now), None);
        assert_eq!(codes.redeem(&code, now + LASTS / 2), Some(anna.clone()));
        assert_eq!(codes.redeem(&code, now + LASTS / 2), None);
        let code = codes.issue(anna, now);
        assert_eq!(codes.redeem(&code, now + LASTS), None);
    }

    #[test]
    fn the_code_of_the_setting_works_as_long_as_the_master() {
        let codes = PageCodes::new(Some("code"));
        for later in [Duration::ZERO, 1000 * LASTS] {
            let visitor = codes.redeem("code", Instant::now() + later);
            assert_eq!(visitor.map(|visitor| visitor.owner.caller), Some(Caller::Administrator));
        }
        assert_eq!(codes.redeem("other", Instant::now()), None);
    }
}
