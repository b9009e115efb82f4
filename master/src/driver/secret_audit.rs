//! Audit events for writes and deletions of secrets.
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
use super::launch_audit::AuditSink;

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

    /// Records a call on a secret.
    pub(super) fn record(&mut self, request: RequestId, caller: &Caller, call: &Call) {
        let (name, key) = match &call.body {
            _ if call.namespace != NAMESPACE => return,
            Some(call::Body::Put(put)) => ("PUT_SECRET", &put.key),
            Some(call::Body::Delete(delete)) => ("REMOVE_SECRET", &delete.key),
            Some(call::Body::Get(get)) => (GET, &get.key),
            _ => return,
        };
        let action = AuditAction::new(name, json!({ "name": key }));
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
        let result = match answer {
            Answer::State(state) if matches!(state.body, Some(answer::Body::Done(_))) => "ok".to_owned(),
            Answer::State(_) => "version conflict".to_owned(),
            Answer::Rejected(rejection) => rejection.to_string(),
            Answer::Forbidden(reason) | Answer::FailedPrecondition(reason) | Answer::Exhausted(reason) => {
                reason.clone()
            }
            Answer::Unauthenticated => WITHOUT_CREDENTIAL.to_owned(),
            _ => "this master is not the leader; the change may have been made".to_owned(),
        };
        log.write(caller.name(), &action, result);
    }
}
