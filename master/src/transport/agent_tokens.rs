//! Scoped tokens for the master's own requests to agents. The master fetches task files and resource usage from agents
//! for the web UI, and needs a token for that like any other client.
//!
//! A scoped token is a short-lived token that authorizes one caller on one agent; the protocol calls it a pass.

use std::sync::Arc;

use proffer_http::client::Request;
use proffer_http::tls::Connector;
use proffer_identity::Authority;
use proffer_master_core::access::{Permissions, check_owners};
use proffer_master_core::{Answer, Caller};
use proffer_proto::access::{Call, PassAnswer, PassRequest, Right, answer, call};
use proffer_proto::internal::task_search::QUERY_BYTES_MAX;
use proffer_proto::internal::tasks::missing_agent::Reason;
use proffer_proto::internal::tasks::{Sandboxes, agent_request};
use tonic::Status;

use super::operator_http::Context;
use super::status;
use crate::access::scoped_tokens::issue;
use crate::driver;

const TOO_LONG: &str = "pass: the ids are too long for a scoped token; accepted: up to 2,000 bytes";
const AGENT_TIMED_OUT: &str = "the agent did not report the role of the sandbox in time; try again";
/// The caller name that agents log for an unauthenticated user of the web UI.
const PAGES: &str = "web pages";

/// The issuer of scoped tokens for agents.
#[derive(Debug, Clone)]
pub(super) struct AgentTokens {
    context: Context,
    /// `None` without a cluster key, in which case no tokens are issued.
    authority: Option<Arc<Authority>>,
}

impl AgentTokens {
    pub(super) fn new(context: Context, authority: Option<Arc<Authority>>) -> Self {
        Self { context, authority }
    }

    /// Issues a scoped token. `name` is the caller's name as the agent sees it.
    pub(super) async fn pass(
        &self,
        caller: Caller,
        name: &str,
        pass_request: PassRequest,
    ) -> Result<PassAnswer, Status> {
        let mut decision = self.decide(&caller, &pass_request).await?;
        if let Some(revised) = self.check_stored_owners(&caller, &pass_request, &decision).await? {
            decision = revised;
        }
        let response = match status::into_result(&self.context.handle, decision)? {
            Answer::Access(response) => response.body,
            _ => None,
        };
        let Some(answer::Body::Pass(grant)) = response else {
            return Err(status::unexpected());
        };
        let issued = issue(
            self.authority.as_deref(),
            name,
            &pass_request,
            grant,
            self.context.handle.leader_time(),
        );
        issued.ok_or_else(|| Status::invalid_argument(TOO_LONG))
    }

    /// Returns the decision by the masters' own data.
    pub(super) async fn decide(&self, caller: &Caller, request: &PassRequest) -> Result<Answer, Status> {
        let body = Some(call::Body::Pass(request.clone()));
        let call = |reply| driver::Request::Access {
            caller: caller.clone(),
            call: Box::new(Call { body }),
            reply,
        };
        status::send(&self.context.handle, call).await
    }

    /// Revises the decision on a token that reads sandboxes, by the owners that their agent has stored. The decision
    /// stands if the agent is disconnected or has no history.
    async fn check_stored_owners(
        &self,
        caller: &Caller,
        request: &PassRequest,
        decision: &Answer,
    ) -> Result<Option<Answer>, Status> {
        let access = self.context.handle.access();
        let permissions = Permissions::of(&access, caller);
        let is_limited = matches!(permissions, Permissions::Of(_)) && !permissions.may_all(Right::Read);
        let applies = is_limited && request.right() == Right::Read && *decision != Answer::NotLeader;
        let Some(framework_id) = request.framework_id.clone().filter(|_| applies) else {
            return Ok(None);
        };
        if prost::Message::encoded_len(request) > QUERY_BYTES_MAX {
            return Ok(None);
        }
        let view = self.context.settled_view().await;
        let view = view.map_err(|_| status::not_leader(self.context.handle.leader()))?;
        let agent = view.agents().find(|agent| agent.id().value == request.agent_id);
        let agent = agent.and_then(|agent| Some((agent.connection()?, agent.credential().map(str::to_owned))));
        drop(view);
        let Some((connection, credential)) = agent else {
            return Ok(None);
        };
        // An empty id stands for the whole framework, as in the token.
        let executor_id = request.executor_id.clone().filter(|id| !id.is_empty());
        let sandboxes = Sandboxes {
            framework_id,
            executor_id,
        };
        let response = self
            .context
            .histories
            .ask(connection, agent_request::Body::OwnersOf(sandboxes));
        let owners = match response.await {
            Ok(response) => response.owners,
            Err(Reason::TimedOut) => return Err(Status::unavailable(AGENT_TIMED_OUT)),
            Err(Reason::Down | Reason::TooOld) => return Ok(None),
        };
        let is_granted = matches!(decision, Answer::Access(_));
        let grant = |()| {
            let body = Some(answer::Body::Pass(PassAnswer {
                token: None,
                credential,
            }));
            Answer::Access(Box::new(proffer_proto::access::Answer { body }))
        };
        let checked = check_owners(permissions, caller, request, &owners, is_granted);
        Ok(checked.map(|checked| checked.map_or_else(|denial| denial, grant)))
    }

    /// Adds the caller's scoped token to a request. If none can be issued, the agent's rejection explains why.
    pub(super) async fn authorize(&self, caller: &Caller, request: Request, pass_request: PassRequest) -> Request {
        let Some(authority) = &self.authority else {
            return request;
        };
        // An unauthenticated caller would get neither a token nor the agent's certificate id, which TLS needs. So if
        // authentication is optional, the master requests both as the administrator.
        let (caller, name) = match caller.is_unknown() && !self.context.handle.access().is_closed() {
            true => (Caller::Administrator, PAGES),
            false => (caller.clone(), caller.name()),
        };
        let Ok(grant) = self.pass(caller, name, pass_request).await else {
            return request;
        };
        let connector = grant
            .credential
            .map(|agent| Connector::to_agent(authority.pin(), &agent));
        let request = request.over(connector);
        match &grant.token {
            Some(token) => request.token(token),
            None => request,
        }
    }
}
