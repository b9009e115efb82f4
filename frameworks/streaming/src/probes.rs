//! Probes of the connectors that an update changes. Only a worker has the job's user, mounts and secrets.
//!
//! The running worker 0 probes them before the update is accepted, which needs no free resources. It cannot if the update
//! changes its container, or a variable that the connector reads. The new worker 0 then probes before it reads a row, so
//! a mistake commits nothing, and is rolled back.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;

use proffer_errors::with_causes;
use proffer_stream_engine::internal::{PROBE_TIMEOUT, probe};
use proffer_stream_engine::plan::{Kind, Node};
use serde::{Deserialize, Serialize};

use crate::assignment::Program;

/// The environment variable with the [`Probes`] of a new attempt, as JSON.
pub(crate) const VARIABLE: &str = "PROFFER_STREAM_PROBES";

/// By the name of the source or sink.
pub(crate) type Probes = BTreeMap<String, Probe>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// True if the path is new. One that matches nothing is then more likely a typo than a pause of the input.
    pub(crate) needs_input: bool,
}

/// The body of `POST /v1/probe`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProbeRequest {
    pub(crate) program: Program,
    pub(crate) probes: Probes,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProbeResponse {
    /// The error of the first connector that does not work.
    pub(crate) problem: Option<String>,
}

/// The options of a source or sink.
pub(crate) fn options_of(node: &Node) -> Option<&BTreeMap<String, String>> {
    match &node.kind {
        Kind::Source(source) => Some(&source.options),
        Kind::Sink(sink) => Some(&sink.options),
        _ => None,
    }
}

/// Runs the probes, and returns the first problem. It blocks.
pub(crate) fn first_problem(nodes: Vec<Node>, probes: &Probes) -> Option<String> {
    let mut connectors = nodes.into_iter().filter(|node| options_of(node).is_some());
    connectors.find_map(|node| {
        let name = node.name.clone();
        let problem = problem_of(node, *probes.get(&name)?)?;
        Some(format!(
            "{name}: {problem}; if that is expected for now, update with --no-probe"
        ))
    })
}

fn problem_of(node: Node, Probe { needs_input }: Probe) -> Option<String> {
    let (reply, result) = mpsc::channel();
    // A hung file system or client library leaves this thread behind, but does not hold up the response.
    if let Err(error) = thread::Builder::new().spawn(move || drop(reply.send(probe(&node)))) {
        return Some(format!("failed to start the probe: {error}"));
    }
    match result.recv_timeout(PROBE_TIMEOUT) {
        Ok(Ok(missing_input)) => missing_input.filter(|_| needs_input),
        Ok(Err(error)) => Some(with_causes(&error)),
        Err(_) => Some(format!("its system did not respond within {PROBE_TIMEOUT:?}")),
    }
}
