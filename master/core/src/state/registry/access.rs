//! The access control data in the registry: whether authentication is required, principals with their permissions and
//! tokens, used join tokens, and revoked certificates. A *join token* lets a new machine join the cluster. To *spend*
//! one is to count one use of it.

use std::sync::Arc;

use proffer_proto::access::{self, Principal, Right, Token};
use proffer_proto::internal::link::FiguresToken;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::shares::Tenant;
use proffer_proto::permissions::ROOT;

use super::SharedMap;
use crate::state::caller::Caller;

/// A join token is retained this long after it expires, to allow for clock skew between masters.
const RETENTION_MS: i64 = 24 * 60 * 60 * 1000;

/// The access control data of the registry. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// True if authentication is required.
    closed: bool,
    principals: SharedMap<String, Arc<Principal>>,
    /// Principal names by token id.
    token_owners: SharedMap<Vec<u8>, Arc<str>>,
    /// The principals whose only permission is to read metrics.
    metrics_readers: SharedMap<String, ()>,
    /// The used or revoked join tokens, by id.
    spent: SharedMap<Vec<u8>, wire::SpentToken>,
    /// The ids of revoked certificates.
    revoked: SharedMap<String, ()>,
}

/// Applies one use of a join token to its `stored` record, or revokes the token if `spend.uses_max` is 0. Returns the
/// new record, or `None` if the token is revoked or used up.
pub fn spend(stored: Option<wire::SpentToken>, spend: &wire::SpendToken) -> Option<wire::SpentToken> {
    let mut token = stored.unwrap_or_else(|| wire::SpentToken {
        id: spend.id.clone(),
        ends_ms: spend.ends_ms,
        ..wire::SpentToken::default()
    });
    if spend.uses_max == 0 {
        token.revoked = Some(true);
        return Some(token);
    }
    let may_be_used = !token.revoked() && token.uses < spend.uses_max;
    token.uses += 1;
    may_be_used.then_some(token)
}

/// Returns true if a join token expired so long ago that its record can be dropped.
pub fn is_past_retention(token: &wire::SpentToken, now_ms: i64) -> bool {
    token
        .ends_ms
        .is_some_and(|end| end.saturating_add(RETENTION_MS) < now_ms)
}

impl Access {
    pub(super) fn from_wire(
        access: Option<access::Access>,
        principals: Vec<Principal>,
        spent: Vec<wire::SpentToken>,
        revoked: Vec<String>,
    ) -> Self {
        let mut stored = Access {
            closed: access.is_some_and(|access| access.closed()),
            ..Access::default()
        };
        principals.into_iter().for_each(|principal| stored.put(principal));
        for token in spent {
            stored.spent.insert(token.id.to_vec(), token);
        }
        for credential in revoked {
            stored.revoked.insert(credential, ());
        }
        stored
    }

    /// Returns `None` if authentication is not required.
    pub(super) fn to_wire(&self) -> Option<access::Access> {
        self.closed.then_some(access::Access { closed: Some(true) })
    }

    /// Returns true if authentication is required.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Sorted by name.
    pub fn principals(&self) -> impl Iterator<Item = &Principal> {
        self.principals.values().map(|principal| &**principal)
    }

    pub fn principal(&self, name: &str) -> Option<&Principal> {
        self.principals.get(name).map(|principal| &**principal)
    }

    /// Returns the tenant of a caller: the party whose share of a limit it uses. All tasks count as one.
    pub fn tenant(&self, caller: &Caller) -> Tenant {
        match caller {
            Caller::Unknown(_) | Caller::Administrator => Tenant::System,
            Caller::Principal(name) => self.tenant_of(name),
            Caller::Task(_) => Tenant::Principal(caller.name().to_owned()),
        }
    }

    /// Returns the tenant of a principal, which may have been removed. That of the administrator's frameworks is empty.
    pub(crate) fn tenant_of(&self, name: &str) -> Tenant {
        match self.principal(name) {
            Some(principal) => Tenant::of_caller(Some(name), &principal.grants),
            None if name.is_empty() => Tenant::System,
            None => Tenant::Principal(name.to_owned()),
        }
    }

    /// Looks up a token and its principal. Does not check expiry.
    pub fn token(&self, id: &[u8]) -> Option<(&Principal, &Token)> {
        let principal = self.principal(self.token_owners.get(id)?)?;
        let token = principal.tokens.iter().find(|token| token.id == id)?;
        Some((principal, token))
    }

    /// Returns the tokens of principals that may only read metrics. They are sent to agents, so that a metrics scraper
    /// can use the same token everywhere.
    pub(crate) fn metrics_tokens(&self) -> impl Iterator<Item = FiguresToken> {
        let metrics_readers = self
            .metrics_readers
            .iter()
            .filter_map(|(name, ())| self.principal(name));
        metrics_readers.flat_map(|reader| {
            reader.tokens.iter().map(|token| FiguresToken {
                principal: reader.name.clone(),
                id: token.id.clone(),
                sha256: token.sha256.clone(),
                ends_ms: token.ends_ms,
            })
        })
    }

    /// Returns true if the caller's tasks must not run as root, under any user name.
    pub(crate) fn denies_root(&self, caller: Option<&Caller>) -> bool {
        let Some(Caller::Principal(name)) = caller else {
            return false;
        };
        let users = self.principal(name).map(|principal| &principal.grants.users);
        users.is_none_or(|users| !users.iter().any(|user| user == ROOT))
    }

    /// Returns the record of a join token that was used or revoked.
    pub fn spent(&self, id: &[u8]) -> Option<&wire::SpentToken> {
        self.spent.get(id)
    }

    /// Returns true if a machine's certificate is revoked.
    pub fn is_revoked(&self, credential: &str) -> bool {
        self.revoked.contains_key(credential)
    }

    /// Sorted by id.
    pub(super) fn all_spent(&self) -> impl Iterator<Item = &wire::SpentToken> {
        self.spent.values()
    }

    /// Sorted.
    pub(super) fn all_revoked(&self) -> impl Iterator<Item = &String> {
        self.revoked.iter().map(|(credential, ())| credential)
    }

    pub(super) fn set(&mut self, access: &access::Access) {
        self.closed = access.closed();
    }

    pub(super) fn set_principals(&mut self, set: &wire::SetPrincipals) {
        for name in &set.removed {
            self.remove(name);
        }
        for principal in &set.principals {
            self.put(principal.clone());
        }
    }

    /// Counts one use of a join token, unless it is used up.
    pub(super) fn spend(&mut self, change: &wire::SpendToken) {
        let expired = self
            .spent
            .values()
            .filter(|token| is_past_retention(token, change.at_ms));
        let expired: Vec<_> = expired.map(|token| token.id.clone()).collect();
        for id in expired {
            self.spent.remove(&id[..]);
        }
        if let Some(token) = spend(self.spent.get(&change.id[..]).cloned(), change) {
            self.spent.insert(token.id.to_vec(), token);
        }
    }

    pub(super) fn revoke(&mut self, credential: &str) {
        self.revoked.insert(credential.to_owned(), ());
    }

    fn put(&mut self, principal: Principal) {
        self.remove(&principal.name);
        let name: Arc<str> = principal.name.as_str().into();
        for token in &principal.tokens {
            self.token_owners.insert(token.id.clone(), name.clone());
        }
        if matches!(&principal.grants.rights[..], [only] if only.right() == Right::Metrics) {
            self.metrics_readers.insert(principal.name.clone(), ());
        }
        self.principals.insert(principal.name.clone(), Arc::new(principal));
    }

    fn remove(&mut self, name: &str) {
        self.metrics_readers.remove(name);
        let principal = self.principals.remove(name);
        for token in principal.iter().flat_map(|principal| &principal.tokens) {
            self.token_owners.remove(&token.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn use_of(id: &str, uses_max: u32, at_ms: i64) -> wire::SpendToken {
        wire::SpendToken {
            id: id.to_owned().into(),
            uses_max,
            at_ms,
            ends_ms: Some(1000),
        }
    }

    #[test]
    fn join_tokens_have_a_use_limit_and_expire() {
        let mut access = Access::default();
        let mut uses = |id: &str, uses_max: u32| {
            access.spend(&use_of(id, uses_max, 0));
            access.spent(id.as_bytes()).map(|token| token.uses)
        };
        assert_eq!([2, 2, 2].map(|max| uses("a", max)), [Some(1), Some(2), Some(2)]);
        assert_eq!(uses("b", 0), Some(0), "it is revoked");
        assert_eq!(uses("b", 9), Some(0));
        access.spend(&use_of("c", 1, 1001 + RETENTION_MS));
        let stored: Vec<_> = access.all_spent().map(|token| &token.id[..]).collect();
        assert_eq!(stored, [b"c"]);
    }

    #[test]
    fn a_token_is_found_until_it_is_removed() {
        let mut access = Access::default();
        let principal = |tokens: &[&str]| Principal {
            name: "anna".to_owned(),
            tokens: tokens
                .iter()
                .map(|id| Token {
                    id: (*id).into(),
                    ..Token::default()
                })
                .collect(),
            ..Principal::default()
        };
        let found = |access: &Access| ["t1", "t2"].map(|id| access.token(id.as_bytes()).is_some());
        access.put(principal(&["t1"]));
        assert_eq!(found(&access), [true, false]);
        access.put(principal(&["t2"]));
        assert_eq!(found(&access), [false, true]);
        access.remove("anna");
        assert_eq!(found(&access), [false, false]);
    }
}
