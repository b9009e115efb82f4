//! The parser of `table.txt`.

use std::fmt;

use anyhow::{Context as _, bail};
use proffer_proto::access::Right;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/teams/matrix/table.txt");

/// The expected outcome for one credential.
#[derive(Debug, Clone)]
pub(super) struct Cell {
    /// The accepted statuses or exit codes.
    pub(super) codes: Vec<String>,
    pub(super) shows_names: bool,
    pub(super) shows_content: bool,
    pub(super) is_hidden: bool,
}

impl Cell {
    fn parse(text: &str) -> Self {
        let codes = text.trim_end_matches(['+', '*', '?']).split('|');
        Self {
            codes: codes.map(str::to_owned).collect(),
            shows_names: text.contains('+'),
            shows_content: text.contains('*'),
            is_hidden: text.contains('?'),
        }
    }

    pub(super) fn is_skipped(&self) -> bool {
        self.codes == ["-"]
    }
}

/// A listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Master,
    /// The caller presents a scoped token for this permission.
    Agent(Right),
    Services,
    Streaming,
    Jobs,
}

impl Port {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent(_) => "agent",
            Self::Services => "services",
            Self::Streaming => "streaming",
            Self::Jobs => "jobs",
        }
    }
}

/// The transport of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    /// `METHOD PATH [BODY]`
    Http(Port),
    /// `SERVICE/METHOD [JSON]`
    Grpc(Port),
    /// The arguments of `proffer`.
    Command,
}

#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) line: usize,
    pub(super) cells: Vec<Cell>,
    pub(super) transport: Transport,
    /// The response does not end, so only its first chunk is read.
    pub(super) is_stream: bool,
    /// The request, with its placeholders.
    pub(super) request: String,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            Transport::Http(port) | Transport::Grpc(port) => write!(f, "{} {:.90}", port.name(), self.request),
            Transport::Command => write!(f, "proffer {}", self.request),
        }
    }
}

/// Splits off the first word.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Returns the rows, and the commands that need none.
pub(super) fn read() -> anyhow::Result<(Vec<Row>, Vec<String>)> {
    let (mut rows, mut local) = (Vec::new(), Vec::new());
    for (index, text) in std::fs::read_to_string(TABLE)?.lines().enumerate() {
        if let Some(commands) = text.strip_prefix("local ") {
            local.extend(commands.split(", ").map(str::to_owned));
        } else if !text.is_empty() && !text.starts_with('#') {
            rows.extend(parse(index + 1, text).with_context(|| format!("line {}: {text}", index + 1))?);
        }
    }
    Ok((rows, local))
}

/// One line gives a row for each transport of its kind.
fn parse(line: usize, mut text: &str) -> anyhow::Result<Vec<Row>> {
    let mut cells = Vec::new();
    for _ in super::Column::ALL {
        let (cell, rest) = first_word(text);
        cells.push(Cell::parse(cell));
        text = rest;
    }
    let (kind, request) = first_word(text);
    let (is_stream, kind) = (kind.starts_with('~'), kind.trim_start_matches('~'));
    let (kind, right) = kind.split_once(':').unwrap_or((kind, "list"));
    let agent = Port::Agent(Right::from_str_name(&right.to_uppercase()).context("an unknown right")?);
    let call = |more: &str| {
        let (kind, fields) = first_word(request);
        let comma = if fields.is_empty() { "" } else { "," };
        format!(r#"{{"type":"{kind}"{more}{comma}{fields}}}"#)
    };
    let plain = |transport| vec![(transport, request.to_owned())];
    let both = |port, service: &str| {
        vec![
            (Transport::Grpc(port), format!("{service}/Submit {}", call(""))),
            (Transport::Http(port), format!("POST /api/v1 {}", call(""))),
        ]
    };
    let requests = match kind {
        "master" => plain(Transport::Http(Port::Master)),
        "agent" => plain(Transport::Http(agent)),
        "services" => plain(Transport::Http(Port::Services)),
        "jobs" => plain(Transport::Http(Port::Jobs)),
        "streaming" => plain(Transport::Http(Port::Streaming)),
        "grpc" => plain(Transport::Grpc(Port::Master)),
        "agent-grpc" => plain(Transport::Grpc(agent)),
        "proffer" => plain(Transport::Command),
        "operator" => both(Port::Master, "Operator"),
        "agent-call" => both(agent, "AgentOperator"),
        "scheduler" => {
            let call = call(r#","framework_id":{"value":"$subscribed"}"#);
            vec![(Transport::Grpc(Port::Master), format!("Scheduler/Submit {call}"))]
        }
        other => bail!("`{other}` is no kind of request"),
    };
    let row = |(transport, request)| Row {
        line,
        cells: cells.clone(),
        transport,
        is_stream,
        request,
    };
    Ok(requests.into_iter().map(row).collect())
}
