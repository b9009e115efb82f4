//! Audit events: records of the changes that API requests ask for.
//!
//! A request is recorded when it is sent to the master's event loop (the driver), so handlers need no audit code. An
//! event names the changed object. It never contains a request body, a secret or the value of a query parameter.
//!
//! Each request handler runs with a task-local [`Recorder`], from which the audit log takes the event when the handler
//! returns. An `Ask` is an HTTP request that the master proxies to a framework's scheduler.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_master_core::access::right_name;
use proffer_master_core::{Answer, QuotaCall};
use proffer_proto::access::{Grants, PassRequest, call as access};
use proffer_proto::compiled::Compiled as _;
use proffer_proto::internal::audit_object;
use proffer_proto::internal::security::{AuditObject, ControlRequest};
use proffer_proto::permissions::framework_roles;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::{Ask, Type};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::handle::Reply;
use super::{MastersCall, Request};

/// The JSON size above which the `object` of an action is shortened.
const OBJECT_BYTES_MAX: usize = 4096;
/// The length to which strings in a shortened `object` are truncated.
const TEXT_BYTES_MAX: usize = 256;
/// The number of entries that a map in a shortened `object` keeps.
const ENTRIES_MAX: usize = 16;

/// The name of the call that issues a scoped token.
pub const ISSUE_PASS: &str = "ISSUE_PASS";
/// The status of a request at a control port whose caller disconnected, as nginx logs it.
pub const CLIENT_CLOSED_REQUEST: u32 = 499;

tokio::task_local! {
    /// The recorder of the request that this Tokio task handles.
    static RECORDER: Recorder;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditAction {
    /// The name of the call.
    pub call: String,
    /// The object that it changes.
    pub object: Value,
}

/// The audit event of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEvent {
    pub action: AuditAction,
    /// The HTTP status of the scheduler's response, for a proxied request.
    pub status: Option<u32>,
    /// True if the call is a read that was denied. A change in the same request replaces such an event.
    is_read: bool,
}

/// Collects the audit event of one request. Its clones share the event.
#[derive(Debug, Clone, Default)]
pub struct Recorder(Arc<Mutex<Option<AuditEvent>>>);

impl AuditAction {
    /// Creates an action, and shortens a large object.
    pub(super) fn new(call: &str, mut object: Value) -> Self {
        let is_large = |object: &Value| object.to_string().len() > OBJECT_BYTES_MAX;
        if is_large(&object) {
            let mut candidates = [16, 4, 1].into_iter().map(|items| shorten(&object, items));
            let small_enough = candidates.find(|candidate| !is_large(candidate));
            object = small_enough.unwrap_or_else(|| shorten(&object, 0));
        }
        Self {
            call: call.to_owned(),
            object,
        }
    }

    /// Adds the name and the role of the workload that a request to a scheduler has changed.
    fn name_workload(&mut self, workload: &AuditObject) {
        self.object["name"] = json!(truncate(&workload.name));
        self.object["role"] = json!(truncate(&workload.role));
    }
}

impl Recorder {
    /// Runs a request handler and records its action.
    pub async fn record<T>(&self, handler: impl Future<Output = T>) -> T {
        RECORDER.scope(self.clone(), handler).await
    }

    /// Takes the event, if there is one.
    pub fn take(&self) -> Option<AuditEvent> {
        self.0.lock().take()
    }

    /// Keeps the first change of a request, or else its first denied read.
    fn put(&self, action: AuditAction, status: Option<u32>, is_read: bool) {
        let mut recorded = self.0.lock();
        if recorded.as_ref().is_none_or(|first| first.is_read && !is_read) {
            *recorded = Some(AuditEvent {
                action,
                status,
                is_read,
            });
        }
    }

    /// Records a request that is proxied to a scheduler, and intercepts the response to record its status.
    fn record_proxied(&self, ask: &Ask, reply: &mut Reply) {
        let target = json!({ "framework_id": ask.framework_id.value });
        let (action, is_read) = (
            describe_http(target, &ask.method, &ask.path),
            matches!(&*ask.method, "GET" | "HEAD"),
        );
        if !is_read {
            self.put(action.clone(), None, false);
        }
        let (interceptor, answered) = oneshot::channel();
        let (recorder, reply) = (self.clone(), std::mem::replace(reply, interceptor));
        tokio::spawn(async move {
            let Ok(mut answer) = answered.await else { return };
            let response = match &mut answer {
                Answer::Response(response) => response.ask.as_mut(),
                _ => None,
            };
            let status = response.as_ref().map(|response| response.status);
            let workload = response.and_then(|response| audit_object::detach(&mut response.content_type));
            if is_read && (matches!(status, Some(401 | 403)) || matches!(answer, Answer::Forbidden(_))) {
                recorder.put(action, status, true);
            } else if let Some(recorded) = recorder.0.lock().as_mut().filter(|recorded| recorded.action == action) {
                recorded.status = status;
                if let Some(workload) = &workload {
                    recorded.action.name_workload(workload);
                }
            }
            // The caller may have disconnected.
            let _ = reply.send(answer);
        });
    }
}

/// Records a request to the driver, if it changes something. Outside of a handler it does nothing.
pub fn record_request(request: &mut Request) {
    let _ = RECORDER.try_with(|recorder| {
        let action = match request {
            Request::Operator { call, reply, .. } => match &call.ask {
                Some(ask) if call.r#type() == Type::Ask => return recorder.record_proxied(ask, reply),
                _ => describe_operator_call(call),
            },
            Request::Access { call, .. } => call.body.as_ref().and_then(describe_access_call),
            Request::Quotas { call, .. } => describe_quota_call(call),
            Request::Masters { call, .. } => describe_masters_call(call),
            Request::Backup { .. } => Some(AuditAction::new("TAKE_BACKUP", json!({}))),
            Request::Subscribe { call, .. } => call.subscribe.as_ref().map(|subscribe| {
                let info = &subscribe.framework_info;
                let roles: Vec<&str> = framework_roles(info).collect();
                let mut object = json!({ "framework": info.name, "roles": roles, "user": info.user });
                if let Some(id) = &info.id {
                    object["framework_id"] = json!(id.value);
                }
                AuditAction::new("SUBSCRIBE", object)
            }),
            _ => None,
        };
        if let Some(action) = action {
            recorder.put(action, None, false);
        }
    });
}

/// Records a call that is handled outside the driver.
pub fn record_call(call: &Call) {
    if let Some(action) = describe_operator_call(call) {
        let _ = RECORDER.try_with(|recorder| recorder.put(action, None, false));
    }
}

/// Records a call about the whole cluster that does not reach the core.
pub fn record_call_name(call: &str) {
    let _ = RECORDER.try_with(|recorder| recorder.put(AuditAction::new(call, json!({})), None, false));
}

/// Records a request that a scheduler has received at its control port.
pub fn record_control_request(request: ControlRequest) {
    let target = json!({ "framework": request.framework, "control_port_client": request.client });
    let mut action = describe_http(target, &request.method, &request.path);
    if let Some(workload) = &request.object {
        action.name_workload(workload);
    }
    let status = request.status.unwrap_or(CLIENT_CLOSED_REQUEST);
    let _ = RECORDER.try_with(|recorder| recorder.put(action, Some(status), false));
}

/// Describes a request to the scheduler that `object` names. Only boolean query parameters, such as `new=true`, are kept.
fn describe_http(mut object: Value, method: &str, path: &str) -> AuditAction {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    object["method"] = json!(method);
    object["path"] = json!(path);
    let is_flag = |pair: &&str| matches!(pair.split_once('='), Some((_, "true" | "false")));
    let flags: Vec<&str> = query.split('&').filter(is_flag).collect();
    if !flags.is_empty() {
        object["query"] = json!(flags.join("&"));
    }
    AuditAction::new("ASK", object)
}

fn describe_operator_call(call: &Call) -> Option<AuditAction> {
    let kind = call.r#type();
    let name = kind.as_str_name();
    let is_read_only = match kind {
        Type::Unknown | Type::ListFiles | Type::ReadFile | Type::Explain | Type::Subscribe | Type::Ask => true,
        Type::UpdateQuota => call.update_quota.as_ref().is_some_and(|update| update.dry_run()),
        _ => name.starts_with("GET_"),
    };
    (!is_read_only).then(|| {
        let mut object = serde_json::from_slice(&call.encoded_as_json()).unwrap_or_default();
        if let Value::Object(fields) = &mut object {
            fields.retain(|field, _| field.eq_ignore_ascii_case(name));
        }
        remove_volume_sources(&mut object);
        AuditAction::new(name, object)
    })
}

fn describe_quota_call(call: &QuotaCall) -> Option<AuditAction> {
    let QuotaCall::Update(update) = call else {
        return None;
    };
    let mut action = describe_operator_call(&Call {
        r#type: Some(Type::UpdateQuota as i32),
        update_quota: update.update_quota.clone(),
        ..Call::default()
    })?;
    let task_bounds = update.task_bounds.iter().map(|bounds| {
        json!({
            "role": bounds.role,
            "disk_default": bounds.disk_default,
            "disk_max": bounds.disk_max,
            "cpus_limit_max": bounds.cpus_limit_max,
            "mem_limit_max": bounds.mem_limit_max,
        })
    });
    action.object["task_bounds"] = task_bounds.collect();
    Some(action)
}

/// The source of a volume is the only part of a resource that can hold a secret or a registry's password.
fn remove_volume_sources(value: &mut Value) {
    match value {
        Value::Object(fields) if fields.contains_key("container_path") => {
            fields.retain(|field, _| field == "container_path" || field == "mode");
        }
        Value::Object(fields) => fields.values_mut().for_each(remove_volume_sources),
        Value::Array(items) => items.iter_mut().for_each(remove_volume_sources),
        _ => {}
    }
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Truncates strings, and limits each list to `items_max` items.
fn shorten(value: &Value, items_max: usize) -> Value {
    let omitted = |count: usize, max: usize| (count > max).then(|| json!(format!("and {} more", count - max)));
    match value {
        Value::String(text) => truncate(text).into(),
        Value::Array(items) => {
            let retained = items.iter().take(items_max).map(|item| shorten(item, items_max));
            retained.chain(omitted(items.len(), items_max)).collect()
        }
        Value::Object(fields) => {
            let retained = fields.iter().take(ENTRIES_MAX);
            let retained = retained.map(|(name, value)| (truncate(name), shorten(value, items_max)));
            let rest = omitted(fields.len(), ENTRIES_MAX).map(|rest| ("...".to_owned(), rest));
            Value::Object(retained.chain(rest).collect())
        }
        other => other.clone(),
    }
}

/// Describes an access call. Token ids and hashes are never logged.
fn describe_access_call(body: &access::Body) -> Option<AuditAction> {
    use access::Body;
    let (call, object) = match body {
        Body::Whoami(_) | Body::Show(_) | Body::Task(_) => return None,
        Body::Add(add) => (
            "ADD_PRINCIPAL",
            json!({ "name": add.name, "grants": grants_json(&add.grants) }),
        ),
        Body::Remove(remove) => ("REMOVE_PRINCIPAL", json!({ "name": remove.name })),
        Body::Change(change) => {
            let (added, removed) = (
                change.add.as_ref().map(grants_json),
                change.remove.as_ref().map(grants_json),
            );
            (
                "CHANGE_GRANTS",
                json!({ "name": change.name, "add": added, "remove": removed }),
            )
        }
        Body::Renew(renew) => ("RENEW_TOKEN", json!({ "name": renew.name })),
        Body::Apply(apply) if apply.dry_run() => return None,
        Body::Apply(apply) => {
            let all = apply.principals.iter();
            let all: BTreeMap<&str, Value> = all.map(|named| (&*named.name, grants_json(&named.grants))).collect();
            ("APPLY_GRANTS", json!(all))
        }
        Body::Switch(switch) if switch.closed => ("CLOSE_CLUSTER", json!({ "force": switch.force() })),
        Body::Switch(_) => ("OPEN_CLUSTER", json!({})),
        Body::Page(_) => ("OPEN_PAGES", json!({})),
        // A request without a permission only fetches a certificate, which is public.
        Body::Pass(PassRequest { right: None, .. }) => return None,
        Body::Pass(pass) => {
            let object = json!({
                "agent": pass.agent_id,
                "right": right_name(pass.right()),
                "framework": pass.framework_id,
                "executor": pass.executor_id,
            });
            (ISSUE_PASS, object)
        }
    };
    Some(AuditAction::new(call, object))
}

/// Formats grants as in a permissions file.
fn grants_json(grants: &Grants) -> Value {
    // A request may name a permission several times.
    let mut all: BTreeMap<String, Vec<&String>> = BTreeMap::new();
    for grant in &grants.rights {
        all.entry(right_name(grant.right())).or_default().extend(&grant.roles);
    }
    for (name, list) in [("users", &grants.users), ("namespaces", &grants.namespaces)] {
        if !list.is_empty() {
            all.insert(name.to_owned(), list.iter().collect());
        }
    }
    json!(all)
}

fn describe_masters_call(call: &MastersCall) -> Option<AuditAction> {
    let (call, object) = match call {
        MastersCall::List => return None,
        MastersCall::Add(add) => ("ADD_MASTER", format!("{add:?}")),
        MastersCall::Remove(remove) => ("REMOVE_MASTER", format!("{remove:?}")),
        MastersCall::Transfer(transfer) => ("TRANSFER_LEADERSHIP", format!("{transfer:?}")),
    };
    Some(AuditAction::new(call, json!(object)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_role_of_a_repeated_permission_is_recorded() {
        let mut grants = Grants::default();
        for role in ["a", "b"] {
            grants.rights.push(Default::default());
            grants.rights.last_mut().unwrap().roles = vec![role.to_owned()];
        }
        let recorded = grants_json(&grants);
        assert_eq!(recorded[right_name(grants.rights[0].right())], json!(["a", "b"]));
    }
}
