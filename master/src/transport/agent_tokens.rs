//! Scoped tokens for the master's own requests to agents. The master fetches task files and resource usage from agents
//! for the web UI, and needs a token for that like any other client.
//!
//! A scoped token is a short-lived token that authorizes one caller on one agent; the protocol calls it a pass.

use std::sync::Arc;

use proffer_http::client::Request;
use proffer_http::tls::Connector;
use proffer_identity::Authority;
use proffer_master_core::{Answer, Caller};
use proffer_proto::access::{Call, PassAnswer, PassRequest, answer, call};
use tonic::Status;

use super::status;
use crate::access::scoped_tokens::issue;
use crate::driver::{self, Handle};

const TOO_LONG: &str = "pass: the ids are too long for a scoped token; accepted: up to 2,000 bytes";
/// The caller name that agents log for an unauthenticated user of the web UI.
const PAGES: &str = "web pages";

/// The issuer of scoped tokens for agents.
#[derive(Debug, Clone)]
pub(super) struct AgentTokens {
    handle: Handle,
    /// `None` without a cluster key, in which case no tokens are issued.
    authority: Option<Arc<Authority>>,
}

impl AgentTokens {
    pub(super) fn new(handle: Handle, authority: Option<Arc<Authority>>) -> Self {
        Self { handle, authority }
    }

    /// Issues a scoped token. `name` is the caller's name as the agent sees it.
    pub(super) async fn pass(
        &self,
        caller: Caller,
        name: &str,
        pass_request: PassRequest,
    ) -> Result<PassAnswer, Status> {
        let body = Some(call::Body::Pass(pass_request.clone()));
        let call = |reply| driver::Request::Access {
            caller,
            call: Box::new(Call { body }),
            reply,
        };
        let response = match status::send_checked(&self.handle, call).await? {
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
            self.handle.leader_time(),
        );
        issued.ok_or_else(|| Status::invalid_argument(TOO_LONG))
    }

    /// Adds the caller's scoped token to a request. If none can be issued, the agent's rejection explains why.
    pub(super) async fn authorize(&self, caller: &Caller, request: Request, pass_request: PassRequest) -> Request {
        let Some(authority) = &self.authority else {
            return request;
        };
        // An unauthenticated caller would get neither a token nor the agent's certificate id, which TLS needs. So if
        // authentication is optional, the master requests both as the administrator.
        let (caller, name) = match caller.is_unknown() && !self.handle.access().is_closed() {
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
