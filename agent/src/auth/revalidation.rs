//! Revalidation of the scoped tokens in use.
//!
//! A scoped token is signed for a minute, and a request may stay open for days. So every few seconds the agent asks the
//! leading master whether it would still issue the token. Without a master, a token stays valid until the last known
//! expiry of its holder's own token.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_identity::ScopedToken;
use proffer_proto::access::PassRequest;
use proffer_proto::internal::api::scoped_tokens_client::ScopedTokensClient;
use proffer_proto::internal::revocation::{SCOPED_TOKEN_TTL, principal_of};
use proffer_proto::internal::security::{TokenCheck, TokenStatus};
use proffer_units::unix_time::milliseconds;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

/// The time for which a new token, or a master's response, is trusted.
const TRUSTED_FOR: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The fields of a token: holder, permission, framework, executor and expiry.
type Key = (String, u8, String, String, i64);
/// The last check of a token. Concurrent requests wait for one call.
type LastCheck = Arc<tokio::sync::Mutex<(Option<Instant>, TokenStatus)>>;

#[derive(Debug, Default)]
pub(crate) struct Revalidation {
    /// The connection to the leading master and the agent's id, while the agent is registered.
    master: Mutex<Option<(Channel, String)>>,
    /// The checks, each with the masters' time of its last use.
    checks: Mutex<HashMap<Key, (i64, LastCheck)>>,
}

/// Keeps a master's connection available for checks until it is dropped.
#[derive(Debug)]
pub(crate) struct MasterGuard(Arc<Revalidation>);

impl Drop for MasterGuard {
    fn drop(&mut self) {
        *self.0.master.lock() = None;
    }
}

impl Revalidation {
    pub(crate) fn use_master(self: &Arc<Self>, channel: Channel, agent_id: String) -> MasterGuard {
        *self.master.lock() = Some((channel, agent_id));
        MasterGuard(Arc::clone(self))
    }

    /// Checks a verified token at the masters' time `now_ms`.
    pub(super) async fn check(&self, token: &ScopedToken, now_ms: i64) -> Result<(), Status> {
        let is_new = token.ends_ms.saturating_sub(now_ms) > milliseconds(SCOPED_TOKEN_TTL - TRUSTED_FOR);
        let Some(principal) = principal_of(&token.caller).filter(|_| !is_new) else {
            return Ok(());
        };
        let last_check = self.last_check(token, now_ms);
        let mut last_check = last_check.lock().await;
        let (checked_at, status) = &mut *last_check;
        if status.refusal.is_none() && checked_at.is_none_or(|at| at.elapsed() >= TRUSTED_FOR) {
            if let Some(current) = self.ask_master(token, status.grants_hash.clone()).await {
                *status = current;
            }
            *checked_at = Some(Instant::now());
        }
        match &status.refusal {
            Some(refusal) => Err(Status::unauthenticated(refusal.clone())),
            None if status.ends_ms.is_some_and(|expiry| expiry <= now_ms) => Err(Status::unauthenticated(format!(
                "the credential of {principal} expired; an administrator can run \"proffer access renew {principal}\""
            ))),
            None => Ok(()),
        }
    }

    fn last_check(&self, token: &ScopedToken, now_ms: i64) -> LastCheck {
        let (framework, executor) = (token.framework.clone(), token.executor.clone());
        let key = (token.caller.clone(), token.right, framework, executor, token.ends_ms);
        let mut checks = self.checks.lock();
        if !checks.contains_key(&key) {
            // A token that has not been used for so long has expired, and has no open request.
            checks.retain(|_, (used_ms, _)| now_ms.saturating_sub(*used_ms) < milliseconds(SCOPED_TOKEN_TTL));
        }
        let (used_ms, last_check) = checks.entry(key).or_default();
        *used_ms = now_ms;
        Arc::clone(last_check)
    }

    async fn ask_master(&self, token: &ScopedToken, grants_hash: Option<Vec<u8>>) -> Option<TokenStatus> {
        let (channel, agent_id) = self.master.lock().clone()?;
        let named = |id: &str| (!id.is_empty()).then(|| id.to_owned());
        let check = TokenCheck {
            holder: token.caller.clone(),
            scope: PassRequest {
                agent_id,
                right: Some(token.right.into()),
                framework_id: named(&token.framework),
                executor_id: named(&token.executor),
            },
            grants_hash,
        };
        let mut client = ScopedTokensClient::new(channel);
        let response = tokio::time::timeout(CALL_TIMEOUT, client.check(check)).await.ok()?;
        let response = response.inspect_err(|status| tracing::debug!(%status, "failed to revalidate a scoped token"));
        Some(response.ok()?.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn without_a_master_a_token_is_valid_until_the_known_expiry_of_its_holder() {
        let token = ScopedToken {
            caller: "anna#01".to_owned(),
            agent: String::new(),
            right: 2,
            framework: String::new(),
            executor: String::new(),
            ends_ms: 60_000,
        };
        let revalidation = Revalidation::default();
        assert!(revalidation.check(&token, 10_000).await.is_ok());
        revalidation.last_check(&token, 10_000).lock().await.1.ends_ms = Some(900_000);
        assert!(revalidation.check(&token, 899_999).await.is_ok());
        assert!(revalidation.check(&token, 900_000).await.is_err());
        let later = ScopedToken {
            ends_ms: 1_000_000,
            ..token
        };
        assert!(revalidation.check(&later, 990_000).await.is_ok());
        assert_eq!(revalidation.checks.lock().len(), 1);
    }
}
