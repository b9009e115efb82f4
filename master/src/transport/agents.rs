//! What this master asks agents for the web pages: the files of tasks, and what they use. It shows them passes as everybody does.

use std::sync::Arc;

use proffer_http::client::Request;
use proffer_http::tls::Connector;
use proffer_identity::Authority;
use proffer_master_core::{Answer, Caller};
use proffer_proto::access::{Call, PassAnswer, PassRequest, answer, call};
use tokio::sync::oneshot;
use tonic::Status;

use super::status;
use crate::access::scoped_tokens::issue;
use crate::driver::{self, Handle};

const TOO_LONG: &str = "pass: the ids are too long for a pass: up to 2,000 bytes are accepted";
/// The name that agents log for a reader of the pages who has no credential.
const PAGES: &str = "web pages";

/// What it takes to be let in at agents.
#[derive(Debug, Clone)]
pub(super) struct Agents {
    handle: Handle,
    /// Without the key of the cluster there are no passes.
    authority: Option<Arc<Authority>>,
}

impl Agents {
    pub(super) fn new(handle: Handle, authority: Option<Arc<Authority>>) -> Self {
        Self { handle, authority }
    }

    /// A pass for a caller; `name` is what the agent hears of him.
    pub(super) async fn pass(&self, caller: Caller, name: &str, asked: PassRequest) -> Result<PassAnswer, Status> {
        let (reply, answered) = oneshot::channel();
        let body = Some(call::Body::Pass(asked.clone()));
        let call = driver::Request::Access {
            caller,
            call: Box::new(Call { body }),
            reply,
        };
        let answer = match status::ask(&self.handle, answered, call).await? {
            Answer::Access(answer) => answer.body,
            _ => None,
        };
        let Some(answer::Body::Pass(pass)) = answer else {
            return Err(Status::internal("the master has no answer to this call"));
        };
        let issued = issue(self.authority.as_deref(), name, &asked, pass);
        issued.ok_or_else(|| Status::invalid_argument(TOO_LONG))
    }

    /// Adds the caller's pass to a request. Where there is no pass, the agent says why it refuses.
    pub(super) async fn admit(&self, caller: &Caller, request: Request, asked: PassRequest) -> Request {
        let Some(authority) = &self.authority else {
            return request;
        };
        // An open cluster gives no pass to a caller without a credential, but the master still connects over TLS.
        let (caller, name) = match caller.is_unknown() && !self.handle.access().is_closed() {
            true => (Caller::Administrator, PAGES),
            false => (caller.clone(), caller.name()),
        };
        let Ok(pass) = self.pass(caller, name, asked).await else {
            return request;
        };
        let connector = pass
            .credential
            .map(|agent| Connector::to_agent(authority.pin(), &agent));
        let request = request.over(connector);
        match &pass.token {
            Some(token) => request.token(token),
            None => request,
        }
    }
}
