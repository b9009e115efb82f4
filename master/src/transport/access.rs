//! The gRPC `Access` service: principals, permissions and tokens.
//!
//! The master's state machine, reached through `handle`, decides each call. This service adds what needs the cluster
//! key or the transport: signed tokens, login codes and the list of unauthenticated callers. A scoped token is a
//! short-lived token that authorizes one caller on one agent; the protocol calls it a pass.

use std::sync::Arc;
use std::time::Instant;

use proffer_identity::{Authority, Machine};
use proffer_master_core::Answer;
use proffer_proto::access::{self, Call, OutdatedAgent, answer, call};
use proffer_proto::api::access_server::Access;
use proffer_proto::internal::revocation::holder;
use tonic::{Request, Response, Status};

use super::agent_tokens::AgentTokens;
use super::{authentication, status};
use crate::access::login_codes::{LoginCodes, LoginUser};
use crate::access::task_tokens::issue;
use crate::access::unauthenticated::UnauthenticatedCallers;
use crate::driver::{self, Handle};

const TOO_LONG: &str = "keys: too long for a token, or the cluster has no key; accepted: up to 255 bytes, including the framework id \
 and the namespace";

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    pub(super) unauthenticated_callers: UnauthenticatedCallers,
    /// `None` without a cluster key, in which case no tokens are issued.
    pub(super) authority: Option<Arc<Authority>>,
    pub(super) agents: AgentTokens,
    pub(super) codes: LoginCodes,
}

impl Service {
    /// Lists the agents whose certificates were signed by a previous cluster key.
    async fn outdated(&self) -> Vec<OutdatedAgent> {
        let (Some(authority), Ok(Some(view))) = (&self.authority, self.handle.view().await) else {
            return Vec::new();
        };
        let is_outdated = |credential| !Machine::is_issued_under(credential, authority.pin());
        let agents = view
            .agents()
            .filter(|agent| agent.credential().is_some_and(is_outdated));
        let mut agents: Vec<OutdatedAgent> = agents
            .map(|agent| OutdatedAgent {
                id: agent.id().value.clone(),
                hostname: agent.info().hostname.clone(),
            })
            .collect();
        agents.sort_unstable_by(|left, right| left.id.cmp(&right.id));
        agents
    }
}

#[tonic::async_trait]
impl Access for Service {
    async fn submit(&self, request: Request<Call>) -> Result<Response<access::Answer>, Status> {
        let owner = authentication::owner(request.extensions());
        let token = authentication::token(&request.metadata().clone().into_headers());
        let mut call = Box::new(request.into_inner());
        if let Some(call::Body::Pass(pass_request)) = call.body {
            let name = owner.caller.name();
            let name = owner.token_id.map_or_else(|| name.to_owned(), |id| holder(name, &id));
            let pass = self.agents.pass(owner.caller, &name, pass_request).await?;
            let body = Some(answer::Body::Pass(pass));
            return Ok(Response::new(access::Answer { body }));
        }
        match &mut call.body {
            Some(call::Body::Show(show)) => show.seen = self.unauthenticated_callers.list(),
            Some(call::Body::Switch(switch)) => switch.seen = self.unauthenticated_callers.list(),
            _ => {}
        }
        let call = |reply| driver::Request::Access {
            caller: owner.caller.clone(),
            call,
            reply,
        };
        let Answer::Access(mut answer) = status::send_checked(&self.handle, call).await? else {
            return Err(status::unexpected());
        };
        match &mut answer.body {
            Some(answer::Body::Me(me)) => {
                me.ends_ms = owner.ends_ms;
                me.pin = self.authority.as_deref().map(|authority| authority.pin().to_string());
            }
            Some(answer::Body::State(state)) => state.outdated = self.outdated().await,
            Some(answer::Body::Task(task)) => {
                let token = self.authority.as_deref().and_then(|authority| issue(authority, task));
                let token = token.ok_or_else(|| Status::invalid_argument(TOO_LONG))?;
                task.token = Some(token.to_string());
            }
            Some(answer::Body::Page(page)) => {
                let user = token.map(|token| LoginUser { owner, token: token.id });
                page.code = user.map(|user| self.codes.issue(user, Instant::now()));
            }
            _ => {}
        }
        Ok(Response::new(*answer))
    }
}
