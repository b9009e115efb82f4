//! Audit events for writes and deletions of secrets, and of framework state by callers that are not schedulers.
//!
//! Secrets are keys in a reserved namespace of the masters' key-value store. Calls to the store may share one
//! long-lived stream, which the per-request audit middleware cannot look into. So the driver, the thread that runs the
//! master's state machine (the core), logs each call when the core responds to it.

use std::collections::HashMap;

use proffer_master_core::access::WITHOUT_CREDENTIAL;
use proffer_master_core::{Answer, Caller, RequestId};
use proffer_proto::secrets::NAMESPACE;
use proffer_proto::state::{Call, answer, call};
use serde_json::json;

use super::audit_events::AuditAction;
use super::launch_audit::{AuditSink, DriverEvent};

/// The audit name of a read. The SDK reads a key before its first write, so an unauthorized write shows up as a denied
/// read.
const GET: &str = "GET_SECRET";

/// The calls that the core has not answered yet.
#[derive(Debug)]
pub(super) struct SecretWrites {
    log: Option<AuditSink>,
    pending: HashMap<RequestId, (Caller, AuditAction)>,
}

impl SecretWrites {
    pub(super) fn new(log: Option<AuditSink>) -> Self {
        Self {
            log,
            pending: HashMap::new(),
        }
    }

    /// Returns true if the caller's writes to framework state are logged. Those of tasks and of subscribed schedulers
    /// are too frequent.
    pub(super) fn logs_state_of<'a>(&self, caller: &Caller, mut schedulers: impl Iterator<Item = &'a Caller>) -> bool {
        self.log.as_ref().is_some_and(|log| log.has_file)
            && !matches!(caller, Caller::Task(_))
            && !schedulers.any(|scheduler| scheduler.is_same(caller))
    }

    /// Records a call on a secret, and also a write to framework state if `logs_state`.
    pub(super) fn record(&mut self, request: RequestId, caller: &Caller, call: &Call, logs_state: bool) {
        let is_secret = call.namespace == NAMESPACE;
        let (name, key) = match &call.body {
            Some(call::Body::Put(put)) if is_secret => ("PUT_SECRET", &put.key),
            Some(call::Body::Delete(delete)) if is_secret => ("REMOVE_SECRET", &delete.key),
            Some(call::Body::Get(get)) if is_secret => (GET, &get.key),
            Some(call::Body::Put(put)) if logs_state => ("PUT_STATE", &put.key),
            Some(call::Body::Delete(delete)) if logs_state => ("REMOVE_STATE", &delete.key),
            _ => return,
        };
        let action = match is_secret {
            true => AuditAction::new(name, json!({ "name": key })),
            false => AuditAction::new(name, json!({ "namespace": call.namespace, "key": key })),
        };
        self.pending.insert(request, (caller.clone(), action));
    }

    /// Logs a write or a denied read.
    pub(super) fn log_result(&mut self, request: RequestId, answer: &Answer) {
        if self.pending.is_empty() {
            return;
        }
        let (Some((caller, action)), Some(log)) = (self.pending.remove(&request), &self.log) else {
            return;
        };
        if action.call == GET && !matches!(answer, Answer::Forbidden(_)) {
            return;
        }
        let refusal = |reason: String| (DriverEvent::Refusal, reason);
        let (event, result) = match answer {
            Answer::State(state) if matches!(state.body, Some(answer::Body::Done(_))) => {
                (DriverEvent::Change, "ok".to_owned())
            }
            Answer::State(_) => refusal("version conflict".to_owned()),
            Answer::Rejected(rejection) => refusal(rejection.to_string()),
            Answer::Forbidden(reason) | Answer::FailedPrecondition(reason) | Answer::Exhausted(reason) => {
                refusal(reason.clone())
            }
            Answer::Unauthenticated => refusal(WITHOUT_CREDENTIAL.to_owned()),
            _ => (
                DriverEvent::Change,
                "this master is not the leader; the change may have been made".to_owned(),
            ),
        };
        log.write(caller.name(), &action, result, event);
    }
}
