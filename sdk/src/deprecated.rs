//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use axum::serve::Listener;
use http::{Request, StatusCode, header};
use proffer_identity::client::OtherCluster;
use proffer_proto::v1::Offer;
use proffer_proto::v1::scheduler::Call;
use serde_json::Value;
use tonic::Status;

use crate::gzip::UNCOMPRESSED_BYTES_MAX;
use crate::leadership::ControlListener;
use crate::offers::soft_deadline;
use crate::operator::{AccessClient, AgentTokens, GroupClient};
#[cfg(feature = "program")]
use crate::program::{LeadershipTerm, Standby};
use crate::state::StateError;
use crate::testing::{FakeAgent, FakeMaster};
use crate::{CallError, Caller, Context, Credential, HIDDEN, InvalidCredential, MasterChannel, Options, Pod, Task};

#[deprecated(note = "renamed to `ControlListener`")]
pub type Door = ControlListener;
#[deprecated(note = "renamed to `Caller`")]
pub type Asker = Caller;
#[deprecated(note = "renamed to `MasterChannel`")]
pub type Line = MasterChannel;
#[deprecated(note = "renamed to `AgentTokens`")]
pub type Passes = AgentTokens;
#[cfg(feature = "program")]
#[deprecated(note = "renamed to `Standby`")]
pub type Seat<P> = Standby<P>;
#[cfg(feature = "program")]
#[deprecated(note = "renamed to `LeadershipTerm`")]
pub type Turn = LeadershipTerm;
#[cfg(feature = "program")]
#[deprecated(note = "renamed to `retry_while_unavailable`")]
pub use crate::program::retry_while_unavailable as insist;

/// Middleware for [`from_fn`](axum::middleware::from_fn) that redacts JSON responses for callers without the `read`
/// right. It replaces all text inside fields with the given names, at any depth.
#[deprecated = "ignores the role of a workload; check `Caller::reads_in` in the handler, and replace contents with `HIDDEN`"]
pub async fn hide_contents(fields: &[&str], request: Request<Body>, next: Next) -> Response {
    let must_redact = request.extensions().get::<Caller>().is_some_and(|caller| !caller.reads);
    let answer = next.run(request).await;
    if !must_redact {
        return answer;
    }
    let (mut head, body) = answer.into_parts();
    let Ok(body) = to_bytes(body, UNCOMPRESSED_BYTES_MAX).await else {
        return StatusCode::INSUFFICIENT_STORAGE.into_response();
    };
    let Ok(mut value) = serde_json::from_slice::<Value>(&body) else {
        return Response::from_parts(head, body.into());
    };
    hide(fields, &mut value);
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, value.to_string().into())
}

fn hide(fields: &[&str], value: &mut Value) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                match fields.contains(&name.as_str()) {
                    true => redact(value),
                    false => hide(fields, value),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| hide(fields, value)),
        _ => {}
    }
}

fn redact(value: &mut Value) {
    match value {
        Value::String(text) => HIDDEN.clone_into(text),
        Value::Object(object) => object.values_mut().for_each(redact),
        Value::Array(values) => values.iter_mut().for_each(redact),
        _ => {}
    }
}

#[deprecated(note = "renamed to `offer_constraints`")]
pub mod wishes {
    pub use crate::offer_constraints::*;
}

#[deprecated(note = "renamed to `soft_deadline`")]
pub fn patient_until(offer: &Offer) -> Option<SystemTime> {
    soft_deadline(offer)
}

impl Credential {
    #[deprecated(note = "renamed to `from_environment`")]
    pub fn of_environment() -> Result<Option<Self>, InvalidCredential> {
        Self::from_environment()
    }
}

impl ControlListener {
    #[deprecated(note = "renamed to `start`")]
    pub fn open(listener: impl Listener<Addr = SocketAddr>) -> Self {
        Self::start(listener)
    }

    #[deprecated(note = "renamed to `activate`")]
    pub fn enter(&self, router: Router) {
        self.activate(router);
    }

    #[deprecated(note = "renamed to `pause`")]
    pub fn close(&self) {
        self.pause();
    }
}

impl GroupClient {
    #[deprecated(note = "renamed to `CHANGE_TIMEOUT`")]
    pub const PATIENCE: Duration = Self::CHANGE_TIMEOUT;

    #[deprecated(note = "renamed to `change_timeout`")]
    pub fn patience(self, timeout: Duration) -> Self {
        self.change_timeout(timeout)
    }
}

impl AccessClient {
    #[deprecated(note = "renamed to `login_code`")]
    pub async fn page_code(&mut self) -> Result<Option<String>, CallError> {
        self.login_code().await
    }
}

impl Pod {
    #[deprecated(note = "renamed to `sidecar`")]
    pub fn beside(self, task: impl Into<Task>) -> Self {
        self.sidecar(task)
    }

    #[deprecated(note = "renamed to `independent_sidecar`")]
    pub fn apart(self, task: impl Into<Task>) -> Self {
        self.independent_sidecar(task)
    }
}

#[cfg(feature = "program")]
impl LeadershipTerm {
    #[deprecated(note = "renamed to `is_new_framework`")]
    pub fn is_anew(&self) -> bool {
        self.is_new_framework()
    }
}

impl Options {
    #[deprecated(note = "renamed to `reconcile_timeout`")]
    pub fn reconcile_patience(self, timeout: Duration) -> Self {
        self.reconcile_timeout(timeout)
    }
}

impl<M> Context<M> {
    /// Queues any other call.
    #[deprecated(note = "`submit` does the same")]
    pub fn call(&mut self, call: Call) {
        self.submit(call);
    }

    #[deprecated(note = "renamed to `step_down`")]
    pub fn give_way(&mut self) {
        self.step_down();
    }
}

impl StateError {
    /// Returns true if no leader responded and a master presented a different cluster key, which invalidates task
    /// tokens.
    #[deprecated(note = "inspects the error text; use `State::saw_other_key`")]
    pub fn is_other_key(&self) -> bool {
        matches!(self, Self::Unavailable(why) if why.contains(&OtherCluster.to_string()))
    }
}

impl Task {
    #[deprecated(note = "renamed to `from_image`")]
    pub fn of_image(
        name: impl Into<String>,
        image: impl Into<String>,
        arguments: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        Self::from_image(name, image, arguments)
    }
}

impl FakeAgent {
    #[deprecated(note = "renamed to `go_offline`")]
    pub fn go_away(&self, status: Status) {
        self.go_offline(status);
    }

    #[deprecated(note = "renamed to `go_online`")]
    pub fn come_back(&self) {
        self.go_online();
    }
}

impl FakeMaster {
    #[deprecated(note = "renamed to `set_heartbeat_interval`")]
    pub fn promise_heartbeats(&self, interval: Duration) {
        self.set_heartbeat_interval(interval);
    }

    #[deprecated(note = "renamed to `disable_call_streams`")]
    pub fn take_no_streams(&self) {
        self.disable_call_streams();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn contents_are_hidden_wherever_they_are() {
        let mut value =
            json!({"web": {"spec": {"env": {"KEY": "x"}, "files": [{"path": "a", "content": "x"}]}}, "n": [1]});
        hide(&["env", "content"], &mut value);
        let hidden =
            json!({"web": {"spec": {"env": {"KEY": HIDDEN}, "files": [{"path": "a", "content": HIDDEN}]}}, "n": [1]});
        assert_eq!(value, hidden);
    }
}
