//! The gRPC `Principals` service, which reports to a scheduler whether the owners of its workloads may still run them.
//!
//! A caller gets answers only for the roles in which it may run itself. It cannot distinguish a principal of another
//! role from one that does not exist.

use proffer_master_core::access::Permissions;
use proffer_proto::access::{Principal, Right};
use proffer_proto::internal::api::principals_server::Principals;
use proffer_proto::internal::principals::{Check, CheckRequest, CheckResponse, Verdict};
use proffer_units::unix_time;
use tonic::{Request, Response, Status};

use super::operator_http::Context;
use super::{authentication, status};

const CHECKS_MAX: usize = 1000;
const USERS_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) context: Context,
}

#[tonic::async_trait]
impl Principals for Service {
    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        // A follower's copy of the principals may be outdated.
        if !self.context.is_leader() {
            return Err(status::not_leader(self.context.handle.leader()));
        }
        let checks = &request.get_ref().checks;
        if checks.len() > CHECKS_MAX || checks.iter().any(|check| check.users.len() > USERS_MAX) {
            return Err(Status::invalid_argument(format!(
                "checks: too many; accepted: up to {CHECKS_MAX}, each with up to {USERS_MAX} users"
            )));
        }
        let access = self.context.handle.access();
        let caller = authentication::caller(request.extensions());
        let permissions = Permissions::of(&access, &caller);
        let now_ms = unix_time::milliseconds(unix_time::now());
        let verdict = |check: &Check| match permissions.may(Right::Run, &check.role) {
            true => Verdict {
                refusal: refusal(access.principal(&check.principal), check, now_ms),
                is_hidden: None,
            },
            false => Verdict {
                refusal: None,
                is_hidden: Some(true),
            },
        };
        let verdicts = checks.iter().map(verdict).collect();
        Ok(Response::new(CheckResponse { verdicts }))
    }
}

fn refusal(principal: Option<&Principal>, check: &Check, now_ms: i64) -> Option<String> {
    let (name, role) = (&check.principal, &check.role);
    let Some(principal) = principal.filter(|principal| principal.grants.may(Right::Run, role)) else {
        return Some(format!("{name} was removed, or may not run the role {role}"));
    };
    if let Some(user) = check.users.iter().find(|user| !principal.grants.may_run_as(user)) {
        return Some(format!("{name} may not run as the Unix user {user}"));
    }
    let mut expiries = principal.tokens.iter().map(|token| token.ends_ms);
    let has_token = expiries.any(|expiry| expiry.is_none_or(|expiry| expiry > now_ms));
    (!has_token).then(|| format!("all tokens of {name} have expired"))
}

#[cfg(test)]
mod tests {
    use proffer_proto::access::{Grant, Grants, Token};

    use super::*;

    #[test]
    fn an_owner_needs_the_role_every_user_and_a_valid_token() {
        let token = |ends_ms| Token {
            ends_ms: Some(ends_ms),
            ..Token::default()
        };
        let anna = Principal {
            grants: Grants {
                rights: vec![Grant {
                    right: Right::Run.into(),
                    roles: vec!["a".to_owned()],
                }],
                ..Grants::default()
            },
            tokens: vec![token(10), token(20)],
            ..Principal::default()
        };
        let refusal = |principal, role: &str, user: &str, now_ms| {
            let check = Check {
                principal: "anna".to_owned(),
                role: role.to_owned(),
                users: vec!["nobody".to_owned(), user.to_owned()],
            };
            refusal(principal, &check, now_ms).unwrap_or_default()
        };
        assert_eq!(refusal(Some(&anna), "a/x", "nobody", 19), "");
        assert!(refusal(Some(&anna), "a", "nobody", 20).contains("have expired"));
        assert!(refusal(Some(&anna), "a", "daemon", 0).contains("Unix user daemon"));
        assert_eq!(refusal(Some(&anna), "b", "nobody", 0), refusal(None, "b", "nobody", 0));
        assert!(refusal(None, "a", "nobody", 0).contains("was removed"));
    }
}
