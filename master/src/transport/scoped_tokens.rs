//! The gRPC `ScopedTokens` service, with which an agent checks that a scoped token in use would still be issued.

use std::hash::{DefaultHasher, Hasher as _};
use std::time::SystemTime;

use proffer_master_core::{Access, Answer, Caller};
use proffer_proto::access::Principal;
use proffer_proto::internal::api::scoped_tokens_server::ScopedTokens;
use proffer_proto::internal::revocation::{holder, principal_of};
use proffer_proto::internal::security::{TokenCheck, TokenStatus};
use prost::Message as _;
use tonic::{Code, Request, Response, Status};

use super::agent_tokens::AgentTokens;
use super::status;
use crate::access::credentials::{CredentialError, check_token};
use crate::driver::Handle;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    pub(super) agents: AgentTokens,
}

#[tonic::async_trait]
impl ScopedTokens for Service {
    async fn check(&self, request: Request<TokenCheck>) -> Result<Response<TokenStatus>, Status> {
        let (check, access) = (request.into_inner(), self.handle.access());
        let refused = |reason: String| {
            Response::new(TokenStatus {
                refusal: Some(reason),
                ..TokenStatus::default()
            })
        };
        let (principal, ends_ms) = match check_holder(&access, &check.holder) {
            Ok(valid) => valid,
            Err(error) => return Ok(refused(error.to_string())),
        };
        let mut hasher = DefaultHasher::new();
        hasher.write(&principal.grants.encode_to_vec());
        let grants_hash = Some(hasher.finish().to_be_bytes().to_vec());
        if grants_hash != check.grants_hash {
            let (agents, caller) = (self.agents.clone(), Caller::Principal(principal.name.as_str().into()));
            // A Tokio task of its own keeps the request out of the audit log.
            let issued = tokio::spawn(authorize(agents, caller, check));
            if let Err(status) = issued.await.map_err(|_| status::stopping())? {
                return match status.code() {
                    Code::Unauthenticated | Code::PermissionDenied => Ok(refused(status.message().to_owned())),
                    // The rejection of an object that the caller may not list.
                    Code::InvalidArgument => Ok(refused(format!("{} may no longer access this task", principal.name))),
                    _ => Err(status),
                };
            }
        }
        Ok(Response::new(TokenStatus {
            refusal: None,
            grants_hash,
            ends_ms,
        }))
    }
}

/// Authorizes the scope of a token again.
async fn authorize(agents: AgentTokens, caller: Caller, check: TokenCheck) -> Result<(), Status> {
    // The agent was asked for the owners of the sandboxes when the token was issued, just before its first check.
    if check.grants_hash.is_none() && matches!(agents.decide(&caller, &check.scope).await?, Answer::Access(_)) {
        return Ok(());
    }
    agents.pass(caller, &check.holder, check.scope).await.map(drop)
}

/// Returns a holder's principal, and the expiry of its token.
fn check_holder<'a>(access: &'a Access, name: &str) -> Result<(&'a Principal, Option<i64>), CredentialError> {
    let principal = principal_of(name).and_then(|principal| access.principal(principal));
    let principal = principal.ok_or(CredentialError::Unknown)?;
    let mut ids = principal.tokens.iter().map(|token| &token.id);
    let id = ids.find(|id| holder(&principal.name, id) == name);
    let id = id.ok_or(CredentialError::Unknown)?;
    Ok((principal, check_token(access, &principal.name, id, SystemTime::now())?))
}
