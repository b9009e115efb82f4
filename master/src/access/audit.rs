//! The audit log: one JSON line for each change, each scoped token issued and each denied call of an authenticated
//! caller.
//!
//! The line of a request is written when the request ends. The lines go to the `--audit-file` if there is one, and
//! otherwise to the master's log with the target `audit`. Task launches are logged only to the file. The lines hold no
//! bodies, environments or secrets. Unauthenticated calls are only counted, because they could fill a disk.
//!
//! Each caller has [budgets](super::audit_budget). Beyond them its refusals are only counted, and its other lines go to
//! a file of its own if the audit file is rotated.
//!
//! In a line, `name` is the caller, `call` the requested action, `object` its target, and `answer` either `ok` or the
//! reason for the rejection. A scoped token is a short-lived token that authorizes one caller on one agent; the
//! protocol calls it a pass.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use http::StatusCode;
use parking_lot::Mutex;
use proffer_master_core::Caller;
use proffer_units::{format_timestamp, unix_time};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::audit_budget::{Account, Budgets, Charge, Kind};
use super::audit_file::AuditWriter;
use crate::driver::audit_events::{AuditEvent, CLIENT_CLOSED_REQUEST, ISSUE_PASS, Recorder};
use crate::driver::{AuditSink, DriverEvent, Handle};

/// The length to which the `call` and `answer` fields are truncated.
const TEXT_BYTES_MAX: usize = 1024;
/// The `answer` field if the caller disconnected before the response.
const DISCONNECTED: &str = "the caller disconnected; the change may have been made";
/// How often the count of unauthenticated calls is logged.
const UNAUTHENTICATED_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between searches of the budgets for unreported excess lines.
const EXCESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A response extension with the reason for a rejection.
#[derive(Debug, Clone)]
pub struct RejectionReason(pub String);

/// The audit log. Clones write to the same file.
#[derive(Debug, Clone)]
pub struct Audit {
    file: Option<Arc<AuditWriter>>,
    unauthenticated: Arc<Mutex<UnauthenticatedCalls>>,
    budgets: Arc<Mutex<Budgets>>,
}

#[derive(Debug, Default)]
struct UnauthenticatedCalls {
    /// The calls since the count was last logged.
    count: u64,
    last_logged: Option<Instant>,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    name: &'a str,
    address: String,
    call: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<&'a Value>,
    answer: String,
}

impl Audit {
    /// Opens the audit file. Without a file, events go to the master's log.
    ///
    /// # Errors
    /// The file cannot be opened for writing.
    pub fn open(file: Option<&Path>, rotates: bool) -> io::Result<Self> {
        Ok(Self {
            file: file
                .map(|file| AuditWriter::open(file, rotates))
                .transpose()?
                .map(Arc::new),
            unauthenticated: Arc::default(),
            budgets: Arc::default(),
        })
    }

    /// Logs the remaining counts, and waits briefly until all lines are written.
    pub async fn close(&self) {
        self.report_excess(true);
        self.flush().await;
    }

    /// Logs the number of lines beyond each budget, until the master stops.
    pub async fn report_excess_periodically(self, handle: Handle) {
        while tokio::time::timeout(EXCESS_CHECK_INTERVAL, handle.stopped())
            .await
            .is_err()
        {
            self.report_excess(false);
        }
    }

    fn report_excess(&self, is_final: bool) {
        let reports = self.budgets.lock().take_reports(Instant::now(), is_final);
        for (account, count) in reports {
            self.write_excess(&account, count);
        }
    }

    async fn flush(&self) {
        if let Some(file) = &self.file {
            file.flush().await;
        }
    }

    /// Awaits the response to a request and logs its audit event. `path` names a call that was denied before it was
    /// decoded.
    pub async fn record_request(
        &self,
        caller: &Caller,
        address: impl FnOnce() -> String,
        path: &str,
        handler: impl Future<Output = Response>,
    ) -> Response {
        let mut request = InFlightRequest {
            audit: self,
            caller,
            address: Some(address),
            recorder: Recorder::default(),
        };
        let response = request.recorder.record(handler).await;
        let is_written = match (request.recorder.take(), rejection_of(&response)) {
            (Some(recorded), None) => request.write(recorded, Outcome::Changed, "ok".to_owned()),
            (Some(recorded), Some((outcome, reason))) => request.write(recorded, outcome, reason),
            (None, Some((Outcome::Denied, reason))) if !caller.is_unknown() => {
                let line = format_line(caller.name(), request.address(), path, None, reason);
                self.write(Kind::Refusal, caller.name(), line)
            }
            (None, _) => false,
        };
        if is_written {
            self.flush().await;
        }
        response
    }

    /// Returns the sink for audit events from the master's event loop (the driver), which have no client address. Task
    /// launches are logged only to an audit file.
    pub fn for_driver(&self) -> AuditSink {
        let (audit, has_file) = (self.clone(), self.file.is_some());
        AuditSink::new(has_file, move |name, action, answer, event| {
            let line = format_line(name, String::new(), &action.call, Some(&action.object), answer);
            match event {
                DriverEvent::Change => audit.write(Kind::Change, name, line),
                DriverEvent::Refusal => audit.write(Kind::Refusal, name, line),
                DriverEvent::Launch { team } => audit.write(Kind::Launch, team, line),
            };
        })
    }

    /// Counts an unauthenticated call.
    pub fn count_unauthenticated(&self) {
        let mut state = self.unauthenticated.lock();
        state.count += 1;
        if state
            .last_logged
            .is_some_and(|last_logged| last_logged.elapsed() < UNAUTHENTICATED_LOG_INTERVAL)
        {
            return;
        }
        let count = std::mem::take(&mut state.count);
        state.last_logged = Some(Instant::now());
        drop(state);
        let answer = format!("{count} refused since the last such line");
        self.append(format_line("strangers", String::new(), "any", None, answer), None);
    }

    /// Writes a line at the expense of a principal or a team. Returns false if it is only counted.
    fn write(&self, kind: Kind, name: &str, line: String) -> bool {
        let rotates = self.file.as_ref().is_some_and(|file| file.rotates);
        let name = name.to_owned();
        let account = Account { kind, name };
        let charge = match kind == Kind::Refusal || rotates {
            true => self.budgets.lock().charge(&account, line.len(), Instant::now()),
            false => Charge::Within,
        };
        if let Charge::Beyond(Some(count)) = charge {
            self.write_excess(&account, count);
        }
        match charge {
            Charge::Within => self.append(line, None),
            Charge::Beyond(_) if kind == Kind::Refusal => return false,
            Charge::Beyond(_) => self.append(line, Some(account.file_suffix())),
        }
        true
    }

    fn write_excess(&self, account: &Account, count: u64) {
        let answer = match account.kind {
            Kind::Refusal => "these lines were not written".to_owned(),
            _ => format!("these lines are in FILE{}", account.file_suffix()),
        };
        let object = json!({ account.noun(): count });
        let line = format_line(&account.name, String::new(), "OVER_BUDGET", Some(&object), answer);
        self.append(line, None);
    }

    fn append(&self, line: String, file_suffix: Option<String>) {
        match &self.file {
            None => tracing::info!(target: "audit", "{line}"),
            Some(file) => file.append(line, file_suffix),
        }
    }
}

fn format_line(name: &str, address: String, call: &str, object: Option<&Value>, mut answer: String) -> String {
    answer.truncate(answer.floor_char_boundary(TEXT_BYTES_MAX));
    let now = unix_time::now().as_secs();
    let line = Line {
        time: format_timestamp(i64::try_from(now).unwrap_or(i64::MAX)),
        name,
        address,
        call: &call[..call.floor_char_boundary(TEXT_BYTES_MAX)],
        object,
        answer,
    };
    serde_json::to_string(&line).unwrap_or_default()
}

/// The effect of a request, as far as its response shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The change was made, or may have been.
    Changed,
    Invalid,
    Denied,
}

/// A request in flight. If it is cancelled after submitting a change, its event is logged on drop.
struct InFlightRequest<'a, A: FnOnce() -> String> {
    audit: &'a Audit,
    caller: &'a Caller,
    address: Option<A>,
    recorder: Recorder,
}

impl<A: FnOnce() -> String> InFlightRequest<'_, A> {
    fn address(&mut self) -> String {
        self.address.take().map(|address| address()).unwrap_or_default()
    }

    /// Logs the event. For a request that was forwarded to a scheduler, only the HTTP status is logged, because the
    /// scheduler's error message may quote a service's specification.
    fn write(&mut self, recorded: AuditEvent, mut outcome: Outcome, mut answer: String) -> bool {
        let AuditEvent { mut action, status, .. } = recorded;
        if let Some(status) = status {
            action.object["status"] = json!(status);
            (outcome, answer) = match status {
                ..400 => (Outcome::Changed, "ok".to_owned()),
                CLIENT_CLOSED_REQUEST => (Outcome::Changed, DISCONNECTED.to_owned()),
                400..500 => (Outcome::Invalid, format!("the scheduler answered with status {status}")),
                _ => (Outcome::Changed, format!("the scheduler answered with status {status}")),
            };
        }
        let kind = match outcome {
            Outcome::Changed if action.call == ISSUE_PASS => Kind::ScopedToken,
            Outcome::Changed => Kind::Change,
            Outcome::Invalid | Outcome::Denied => Kind::Refusal,
        };
        let (name, address) = (self.caller.name(), self.address());
        let line = format_line(name, address, &action.call, Some(&action.object), answer);
        self.audit.write(kind, name, line)
    }
}

impl<A: FnOnce() -> String> Drop for InFlightRequest<'_, A> {
    fn drop(&mut self) {
        if let Some(recorded) = self.recorder.take() {
            self.write(recorded, Outcome::Changed, DISCONNECTED.to_owned());
        }
    }
}

/// For an error response, returns its outcome and the reason.
fn rejection_of(response: &Response) -> Option<(Outcome, String)> {
    if let Some(status) = Status::from_header_map(response.headers()) {
        let outcome = match status.code() {
            Code::Ok => return None,
            Code::PermissionDenied | Code::Unauthenticated => Outcome::Denied,
            Code::InvalidArgument | Code::NotFound | Code::ResourceExhausted => Outcome::Invalid,
            _ => Outcome::Changed,
        };
        return Some((outcome, status.message().to_owned()));
    }
    let status = response.status();
    let outcome = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Outcome::Denied,
        // 409 is also the response if a scheduler times out.
        _ if status.is_client_error() && status != StatusCode::CONFLICT => Outcome::Invalid,
        _ => Outcome::Changed,
    };
    let is_error = status.is_client_error() || status.is_server_error();
    is_error.then(|| {
        let reason = response.extensions().get::<RejectionReason>();
        (
            outcome,
            reason.map_or_else(|| status.to_string(), |RejectionReason(text)| text.clone()),
        )
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use axum::response::IntoResponse as _;
    use futures_util::FutureExt as _;
    use proffer_master_core::Answer;
    use proffer_proto::access::{AddPrincipal, Grants, NewToken, RenewToken, Whoami, call as access};
    use proffer_proto::v1::{self, master};
    use tokio::sync::oneshot;

    use super::*;
    use crate::driver::{Request, audit_events};

    fn call(body: access::Body) -> Request {
        let (reply, _) = oneshot::channel();
        Request::Access {
            caller: Caller::Administrator,
            call: Box::new(proffer_proto::access::Call { body: Some(body) }),
            reply,
        }
    }

    fn new_token() -> NewToken {
        NewToken {
            id: b"the id".to_vec(),
            sha256: b"the hash".to_vec(),
            valid_ms: None,
        }
    }

    #[tokio::test]
    async fn changes_and_refusals_are_written_down_and_other_calls_are_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = Audit::open(Some(&path), true).unwrap();
        let anna = Caller::Principal("anna".into());
        let answer = async |body: Option<access::Body>, response: Response| {
            if let Some(body) = body {
                audit_events::record_request(&mut call(body));
            }
            response
        };
        let ok = || StatusCode::OK.into_response();
        let watch = async |caller: &Caller, body, response| {
            let address = || "10.0.0.7".to_owned();
            drop(
                audit
                    .record_request(caller, address, "/metrics", answer(body, response))
                    .await,
            );
        };
        watch(&anna, Some(access::Body::Whoami(Whoami {})), ok()).await;
        watch(&anna, None, ok()).await;
        watch(&Caller::default(), None, StatusCode::FORBIDDEN.into_response()).await;
        assert_eq!(fs::read_to_string(&path).unwrap(), "");

        let add = AddPrincipal {
            name: "bert".to_owned(),
            grants: Grants::default(),
            token: new_token(),
        };
        watch(&anna, Some(access::Body::Add(add)), ok()).await;
        let renew = RenewToken {
            name: "bert".to_owned(),
            token: new_token(),
            grace_ms: 0,
        };
        let refused = Status::permission_denied("anna may not admin").into_http();
        watch(&anna, Some(access::Body::Renew(renew)), refused).await;
        watch(&anna, None, StatusCode::FORBIDDEN.into_response()).await;
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let said: Vec<_> = lines
            .iter()
            .map(|line| {
                assert_eq!((&line["name"], &line["address"]), (&"anna".into(), &"10.0.0.7".into()));
                (line["call"].as_str().unwrap(), line["answer"].as_str().unwrap())
            })
            .collect();
        let expected = [
            ("ADD_PRINCIPAL", "ok"),
            ("RENEW_TOKEN", "anna may not admin"),
            ("/metrics", "403 Forbidden"),
        ];
        assert_eq!(said, expected);
        assert_eq!(lines[0]["object"]["name"], "bert");
        for secret in ["the id", "the hash", "dGhl"] {
            assert!(!text.contains(secret), "{text}");
        }
    }

    const MARKER: &str = "marker-secret";

    fn ask(method: &str, path: &str) -> master::Call {
        master::Call {
            r#type: Some(master::call::Type::Ask.into()),
            ask: Some(master::call::Ask {
                framework_id: "F1".into(),
                method: method.to_owned(),
                path: path.to_owned(),
                body: Some(MARKER.repeat(1000).into()),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// Returns the audit lines of an operator call. Without a status, the caller disconnects.
    async fn lines_of(call: master::Call, status: Option<u32>) -> Vec<Value> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = Audit::open(Some(&path), true).unwrap();
        let caller = Caller::Principal("anna".into());
        let handler = async {
            let (reply, answered) = oneshot::channel();
            let mut request = Request::Operator {
                caller: caller.clone(),
                call: Box::new(call),
                reply,
            };
            audit_events::record_request(&mut request);
            let (Request::Operator { reply, .. }, Some(status)) = (request, status) else {
                return std::future::pending().await;
            };
            let ask = master::response::Ask {
                status,
                body: Some(MARKER.into()),
                ..Default::default()
            };
            let answer = Answer::Response(Box::new(master::Response {
                ask: Some(ask),
                ..Default::default()
            }));
            reply.send(answer.clone()).unwrap();
            assert_eq!(answered.await.unwrap(), answer);
            StatusCode::OK.into_response()
        };
        let watched = audit.record_request(&caller, String::new, "/api/v1", handler);
        match status {
            Some(_) => drop(watched.await),
            None => assert!(watched.now_or_never().is_none()),
        }
        audit.flush().await;
        let text = fs::read_to_string(&path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[tokio::test]
    async fn a_request_to_a_scheduler_is_logged_with_its_path_and_status_and_nothing_else() {
        let put = || ask("PUT", &format!("/v1/jobs/clicks?token={MARKER}&new=true&{MARKER}"));
        let lines = lines_of(put(), Some(201)).await;
        let expected = json!({
            "framework_id": "F1", "method": "PUT", "path": "/v1/jobs/clicks", "query": "new=true", "status": 201,
        });
        assert_eq!((&lines[0]["object"], &lines[0]["answer"]), (&expected, &json!("ok")));
        let lines = lines_of(put(), Some(404)).await;
        assert_eq!(lines[0]["answer"], "the scheduler answered with status 404");
        let lines = lines_of(put(), None).await;
        assert_eq!(lines[0]["answer"], DISCONNECTED);
        for (status, count) in [(Some(200), 0), (Some(404), 0), (Some(403), 1), (None, 0)] {
            assert_eq!(
                lines_of(ask("GET", "/v1/jobs"), status).await.len(),
                count,
                "{status:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_large_call_is_shortened_and_keeps_neither_secrets_nor_fields_of_other_calls() {
        let source = v1::volume::Source {
            secret: Some(proffer_proto::secrets::of(MARKER.as_bytes())),
            ..Default::default()
        };
        let volume = v1::Volume {
            container_path: "data".to_owned(),
            source: Some(source),
            ..Default::default()
        };
        let disk = v1::resource::DiskInfo {
            volume: Some(volume),
            ..Default::default()
        };
        let resource = v1::Resource {
            disk: Some(Box::new(disk)),
            ..Default::default()
        };
        let call = master::Call {
            r#type: Some(master::call::Type::CreateVolumes.into()),
            create_volumes: Some(master::call::CreateVolumes {
                agent_id: "A1".into(),
                volumes: vec![resource; 1000],
            }),
            ..ask("PUT", "/")
        };
        let lines = lines_of(call, Some(200)).await;
        let create = &lines[0]["object"]["create_volumes"];
        assert_eq!(create["agent_id"]["value"], "A1");
        assert_eq!(create["volumes"][0]["disk"]["volume"]["container_path"], "data");
        assert_eq!(create["volumes"][16], "and 984 more");
        let text = lines[0].to_string();
        assert!(!text.contains("secret") && !text.contains("\"ask\""), "{text}");
    }

    #[tokio::test]
    async fn a_flood_displaces_no_line_and_loses_no_change() {
        const FLOOD: usize = 1000;
        for rotates in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let audit = Audit::open(Some(&directory.path().join("audit")), rotates).unwrap();
            for _ in 0..FLOOD {
                audit.write(Kind::Refusal, "bert", "r".repeat(4096));
                audit.write(Kind::Change, "bert", "c".repeat(4096));
            }
            audit.write(Kind::Change, "anna", "anna's".to_owned());
            for _ in 0..60 {
                audit.close().await;
            }
            let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
            let (shared, own) = (read("audit"), read("audit.changes-bert.log"));
            let count = |text: &str, start: char| text.lines().filter(|line| line.starts_with(start)).count();
            let reported = |noun: &str| -> u64 {
                let reports = shared
                    .lines()
                    .filter_map(|line| serde_json::from_str::<Value>(line).ok());
                reports.filter_map(|report| report["object"][noun].as_u64()).sum()
            };
            let moved = if rotates { FLOOD - 512 } else { 0 };
            assert_eq!(
                (count(&shared, 'a'), count(&shared, 'r'), reported("refusals")),
                (1, 512, 488)
            );
            assert_eq!((count(&shared, 'c'), count(&own, 'c')), (FLOOD - moved, moved));
            assert_eq!(reported("changes"), moved as u64);
        }
    }

    #[tokio::test]
    async fn strangers_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = Audit::open(Some(&path), true).unwrap();
        (0..1000).for_each(|_| audit.count_unauthenticated());
        audit.flush().await;
        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 1);
    }
}
