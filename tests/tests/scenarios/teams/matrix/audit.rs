//! The check that each change of the matrix leaves a line in the audit log that names its object.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::Duration;

use proffer_tests::until;
use serde_json::Value;

use super::table::{Port, Row, Transport, first_word};
use super::world::NAME;

/// A response waits for its line, so this is short.
const LINE_TIMEOUT: Duration = Duration::from_secs(10);
/// The words of commands that change something.
const CHANGING_VERBS: [&str; 22] = [
    "run",
    "pool",
    "kill",
    "rm",
    "update",
    "scale",
    "restart",
    "rollback",
    "stop",
    "install",
    "upgrade",
    "remove",
    "savepoint",
    "rescale",
    "drain",
    "cancel",
    "retry",
    "clean",
    "start",
    "pause",
    "resume",
    "secret",
];

/// A reader of the lines that are appended to the audit file.
pub(super) struct AuditLog {
    reader: BufReader<File>,
    partial: String,
}

impl AuditLog {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let (reader, partial) = (BufReader::new(File::open(path)?), String::new());
        Ok(Self { reader, partial })
    }

    /// Returns the new lines of team a.
    pub(super) fn read(&mut self) -> anyhow::Result<Vec<Value>> {
        let mut lines = Vec::new();
        while self.reader.read_line(&mut self.partial)? > 0 && self.partial.ends_with('\n') {
            lines.push(serde_json::from_str::<Value>(&std::mem::take(&mut self.partial))?);
        }
        lines.retain(|line| line["name"] == "anna" && line["call"] != "ISSUE_PASS");
        Ok(lines)
    }

    /// Checks the lines of team a's request, and describes any mismatch.
    pub(super) async fn check(&mut self, row: &Row) -> Option<String> {
        let must_succeed = is_change(row)?;
        let mut lines = Vec::new();
        let is_expected = |line: &Value| line["object"].is_object() && (!must_succeed || line["answer"] == "ok");
        let found = until("a line", async || {
            lines.extend(self.read()?);
            Ok(lines.iter().any(is_expected))
        });
        let is_found = matches!(tokio::time::timeout(LINE_TIMEOUT, found).await, Ok(Ok(())));
        let is_unnamed = |line: &Value| {
            let name = line["object"]["name"].as_str().unwrap_or_default();
            let is_upload = name.starts_with("sha256:");
            let is_named = (name.contains(NAME) || is_upload) && line["object"]["role"] == "a";
            line["call"] == "ASK" && line["answer"] == "ok" && !is_named
        };
        (!is_found || lines.iter().any(is_unnamed))
            .then(|| format!("line {}: {row}: the audit log lacks the object: {lines:?}", row.line))
    }
}

/// Returns `None` if team a's request needs no line, and otherwise whether it succeeds.
fn is_change(row: &Row) -> Option<bool> {
    let code = row.cells.last()?.codes[0].as_str();
    let (word, rest) = first_word(&row.request);
    let succeeds = matches!(code.as_bytes()[0], b'0' | b'2' | b'3');
    let is_logged = match row.transport {
        Transport::Http(Port::Services | Port::Jobs | Port::Streaming) => word != "GET",
        Transport::Http(Port::Master) if rest.starts_with("/ui/do/") => {
            word == "POST" && succeeds && !rest.starts_with("/ui/do/log-")
        }
        Transport::Http(Port::Master) => rest.strip_prefix("/api/v1 ").is_some_and(is_operator_change),
        Transport::Grpc(Port::Master) => word == "Operator/Submit" && is_operator_change(rest),
        Transport::Http(Port::Agent(_)) | Transport::Grpc(_) => false,
        // Team a has subscribed schedulers, whose writes to framework state are not logged.
        Transport::Command if word == "state" || row.request.ends_with(" ls") => false,
        Transport::Command => {
            succeeds
                && [word, first_word(rest).0]
                    .iter()
                    .any(|verb| CHANGING_VERBS.contains(verb))
        }
    };
    is_logged.then_some(succeeds)
}

fn is_operator_change(call: &str) -> bool {
    let kind = call.strip_prefix(r#"{"type":""#).unwrap_or_default();
    let reads = ["GET_", "LIST_", "READ_", "EXPLAIN", "SUBSCRIBE", "ASK"];
    !reads.iter().any(|read| kind.starts_with(read))
}
