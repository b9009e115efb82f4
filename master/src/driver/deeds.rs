//! What requests ask of the driver, for the audit log.
//!
//! Handlers need not know of it: a request that wants to change something is noted on its way to the driver.

use std::cell::RefCell;
use std::collections::BTreeMap;

use proffer_master_core::access::right_name;
use proffer_proto::access::{Grants, PassRequest, call as access};
use proffer_proto::compiled::Compiled as _;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;
use serde_json::{Value, json};

use super::{MastersCall, Request};

tokio::task_local! {
    /// What the request that this task answers wants to change.
    static DEED: RefCell<Option<Deed>>;
}

/// What a request wants to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deed {
    /// The name of the call.
    pub call: String,
    /// What it is about.
    pub object: Value,
}

/// Waits for the answer to a request, and says what the request wanted to change.
pub async fn watch<T>(answer: impl Future<Output = T>) -> (T, Option<Deed>) {
    DEED.scope(RefCell::default(), async {
        let answer = answer.await;
        (answer, DEED.with(RefCell::take))
    })
    .await
}

/// Notes what a request asks of the driver, if that changes something.
pub fn note(request: &Request) {
    let found = || match request {
        Request::Operator { call, .. } => of_operator(call),
        Request::Access { call, .. } => of_access(call.body.as_ref()?),
        Request::Masters { call, .. } => of_masters(call),
        Request::Backup { .. } => Some(deed("TAKE_BACKUP", json!({}))),
        Request::Subscribe { call, .. } => {
            let info = &call.subscribe.as_ref()?.framework_info;
            let object = json!({ "framework": info.name, "roles": info.roles, "user": info.user });
            Some(deed("SUBSCRIBE", object))
        }
        _ => None,
    };
    // Whatever is asked outside of a request is nobody's deed.
    let _ = DEED.try_with(|noted| {
        if noted.borrow().is_none() {
            *noted.borrow_mut() = found();
        }
    });
}

/// Notes a call that the master carries out without its driver.
pub fn note_call(call: &Call) {
    let _ = DEED.try_with(|noted| *noted.borrow_mut() = of_operator(call));
}

/// Notes a call that does not reach the core, and is about nothing but the cluster.
pub fn note_name(call: &str) {
    let _ = DEED.try_with(|noted| *noted.borrow_mut() = Some(deed(call, json!({}))));
}

fn deed(call: &str, object: Value) -> Deed {
    Deed {
        call: call.to_owned(),
        object,
    }
}

fn of_operator(call: &Call) -> Option<Deed> {
    let kind = call.r#type();
    let name = kind.as_str_name();
    let only_reads = name.starts_with("GET_")
        || matches!(
            kind,
            Type::Unknown | Type::ListFiles | Type::ReadFile | Type::Explain | Type::Subscribe
        );
    (!only_reads).then(|| {
        let whole = Call {
            r#type: None,
            ..call.clone()
        };
        deed(
            name,
            serde_json::from_slice(&whole.encoded_as_json()).unwrap_or_default(),
        )
    })
}

/// Tokens are made by whoever asks for them, and not even what the masters know of one is told here.
fn of_access(body: &access::Body) -> Option<Deed> {
    use access::Body;
    let (call, object) = match body {
        Body::Whoami(_) | Body::Show(_) | Body::Task(_) => return None,
        Body::Add(add) => (
            "ADD_PRINCIPAL",
            json!({ "name": add.name, "grants": show(&add.grants) }),
        ),
        Body::Remove(remove) => ("REMOVE_PRINCIPAL", json!({ "name": remove.name })),
        Body::Change(change) => {
            let (more, less) = (change.add.as_ref().map(show), change.remove.as_ref().map(show));
            (
                "CHANGE_GRANTS",
                json!({ "name": change.name, "add": more, "remove": less }),
            )
        }
        Body::Renew(renew) => ("RENEW_TOKEN", json!({ "name": renew.name })),
        Body::Apply(apply) if apply.dry_run() => return None,
        Body::Apply(apply) => {
            let all = apply.principals.iter();
            let all: BTreeMap<&str, Value> = all.map(|named| (&*named.name, show(&named.grants))).collect();
            ("APPLY_GRANTS", json!(all))
        }
        Body::Switch(switch) if switch.closed => ("CLOSE_CLUSTER", json!({ "force": switch.force() })),
        Body::Switch(_) => ("OPEN_CLUSTER", json!({})),
        Body::Page(_) => ("OPEN_PAGES", json!({})),
        // One without a right only asks for a certificate, which is no secret.
        Body::Pass(PassRequest { right: None, .. }) => return None,
        Body::Pass(pass) => {
            let object = json!({
                "agent": pass.agent_id,
                "right": right_name(pass.right()),
                "framework": pass.framework_id,
                "executor": pass.executor_id,
            });
            ("ISSUE_PASS", object)
        }
    };
    Some(deed(call, object))
}

/// Grants as files have them.
fn show(grants: &Grants) -> Value {
    let rights = grants.rights.iter();
    let mut all: BTreeMap<String, &[String]> = rights
        .map(|grant| (right_name(grant.right()), &grant.roles[..]))
        .collect();
    for (name, list) in [("users", &grants.users), ("namespaces", &grants.namespaces)] {
        if !list.is_empty() {
            all.insert(name.to_owned(), list);
        }
    }
    json!(all)
}

fn of_masters(call: &MastersCall) -> Option<Deed> {
    let (call, object) = match call {
        MastersCall::List => return None,
        MastersCall::Add(add) => ("ADD_MASTER", format!("{add:?}")),
        MastersCall::Remove(remove) => ("REMOVE_MASTER", format!("{remove:?}")),
        MastersCall::Transfer(transfer) => ("TRANSFER_LEADERSHIP", format!("{transfer:?}")),
    };
    Some(deed(call, json!(object)))
}
