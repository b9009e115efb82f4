//! Calls about who may call, at the leading master.

use std::sync::Arc;
use std::time::Instant;

use proffer_identity::{Authority, Machine};
use proffer_master_core::Answer;
use proffer_proto::access::{self, Call, OutdatedAgent, answer, call};
use proffer_proto::api::access_server::Access;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::agents::Agents;
use super::{identify, status};
use crate::access::login_codes::{LoginCodes, LoginUser};
use crate::access::task_tokens::issue;
use crate::access::unauthenticated::UnauthenticatedCallers;
use crate::driver::{self, Handle};

const TOO_LONG: &str = "keys: are too long for a token, or the cluster has no key; accepted: up to 255 bytes with the id of the framework and the namespace";

#[derive(Debug)]
pub(super) struct Service {
    handle: Handle,
    strangers: UnauthenticatedCallers,
    /// Without the key of the cluster there are no tokens.
    authority: Option<Arc<Authority>>,
    agents: Agents,
    codes: LoginCodes,
}

impl Service {
    pub(super) fn new(
        handle: Handle,
        strangers: UnauthenticatedCallers,
        authority: Option<Arc<Authority>>,
        codes: LoginCodes,
    ) -> Self {
        Self {
            agents: Agents::new(handle.clone(), authority.clone()),
            handle,
            strangers,
            authority,
            codes,
        }
    }

    /// The agents whose certificates an earlier key has signed.
    async fn outdated(&self) -> Vec<OutdatedAgent> {
        let (Some(authority), Ok(Some(view))) = (&self.authority, self.handle.view().await) else {
            return Vec::new();
        };
        let is_outdated = |credential| !Machine::is_of_key(credential, authority.pin());
        let agents = view
            .agents()
            .filter(|agent| agent.credential().is_some_and(is_outdated));
        let mut agents: Vec<OutdatedAgent> = agents
            .map(|agent| OutdatedAgent {
                id: agent.id().value.clone(),
                hostname: agent.info().hostname.clone(),
            })
            .collect();
        agents.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        agents
    }
}

#[tonic::async_trait]
impl Access for Service {
    async fn submit(&self, request: Request<Call>) -> Result<Response<access::Answer>, Status> {
        let owner = identify::owner(request.extensions());
        let token = identify::token(&request.metadata().clone().into_headers());
        let mut call = Box::new(request.into_inner());
        if let Some(call::Body::Pass(asked)) = call.body {
            let name = owner.caller.name().to_owned();
            let pass = self.agents.pass(owner.caller, &name, asked).await?;
            let body = Some(answer::Body::Pass(pass));
            return Ok(Response::new(access::Answer { body }));
        }
        match &mut call.body {
            Some(call::Body::Show(show)) => show.seen = self.strangers.list(),
            Some(call::Body::Switch(switch)) => switch.seen = self.strangers.list(),
            _ => {}
        }
        let (reply, answered) = oneshot::channel();
        let call = driver::Request::Access {
            caller: owner.caller.clone(),
            call,
            reply,
        };
        let Answer::Access(mut answer) = status::ask(&self.handle, answered, call).await? else {
            return Err(Status::internal("the master has no answer to this call"));
        };
        match &mut answer.body {
            Some(answer::Body::LocalMember(me)) => {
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
                let visitor = token.map(|token| LoginUser { owner, token: token.id });
                page.code = visitor.map(|visitor| self.codes.issue(visitor, Instant::now()));
            }
            _ => {}
        }
        Ok(Response::new(*answer))
    }
}
