//! Cleanup of sinks after a job was cancelled or has failed. It performs the recovery that a restart would: it commits
//! the output that the last snapshot covers, and aborts the rest.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_errors::with_causes;

use super::graph::{Body, Graph, OpenSink};
use super::sink::restored_handles;
use crate::connect::{ConnectError, SinkContext};
use crate::state::Restore;
use crate::state::manifest::Manifest;
use crate::state::store::Store;
use crate::{job_id, key};

/// Commits the pending transactions of the job's newest committed snapshot and aborts all others, in each sink that
/// [needs cleanup](crate::connect::Sink::needs_cleanup). The job can resume from the snapshot afterwards.
///
/// `attempt` must be greater than the sequence number of the job's last attempt (run of its workers). The workers of
/// that attempt must be unable to commit another snapshot.
///
/// # Errors
/// The first error, after all sinks were tried. It is [`ConnectError::Again`] if a retry may succeed.
pub fn clean_up(
    graph: Graph,
    job: &str,
    attempt: u64,
    snapshot: Option<(&Store, &Manifest)>,
) -> Result<(), ConnectError> {
    let mut errors = Vec::new();
    for vertex in graph.vertices {
        let Body::Sink { open } = vertex.body else { continue };
        let context = SinkContext {
            job: job_id::public(job).to_owned(),
            attempt,
            sink: vertex.name,
            index: 0,
            peers: 1,
            restored: snapshot.map_or(0, |(_, manifest)| manifest.epoch),
        };
        errors.extend(clean_up_sink(open, &context, snapshot).err());
    }
    errors.sort_by_key(|error| !is_retriable(error));
    errors.into_iter().next().map_or(Ok(()), Err)
}

fn clean_up_sink(
    open: OpenSink,
    context: &SinkContext,
    snapshot: Option<(&Store, &Manifest)>,
) -> Result<(), ConnectError> {
    let mut sink = open(context)?;
    if !sink.needs_cleanup() {
        return Ok(());
    }
    let restore = match snapshot {
        None => Restore::new(0, key::owned(0, 1)),
        Some((store, manifest)) => {
            let mut manifest = manifest.clone();
            manifest.parts.retain(|part| part.participant == context.sink);
            let restore = store.restore(&manifest, 0, 1);
            restore.map_err(|error| ConnectError::retriable("failed to read the snapshot", with_causes(&error)))?
        }
    };
    let mut committed = Ok(());
    for handle in restored_handles(&context.sink, &restore).map_err(ConnectError::permanent_msg)? {
        match sink.commit(&handle) {
            // Return before `sweep`, which aborts all uncommitted transactions: a retry could still commit this one.
            Err(error) if is_retriable(&error) => return Err(error),
            result => committed = committed.and(result),
        }
    }
    sink.sweep().and(committed)
}

fn is_retriable(error: &ConnectError) -> bool {
    matches!(error, ConnectError::Again { .. } | ConnectError::Busy)
}

/// The names of the sinks of an in-process run that need cleanup. Only these sinks are reopened afterwards.
#[derive(Debug, Clone, Default)]
pub(crate) struct OpenedSinks(Arc<Mutex<BTreeSet<String>>>);

impl OpenedSinks {
    /// Wraps the sinks of a graph, so that each one that needs cleanup adds its name when it is opened.
    pub(crate) fn watch(&self, mut graph: Graph) -> Graph {
        for vertex in &mut graph.vertices {
            let Body::Sink { open } = &mut vertex.body else {
                continue;
            };
            let inner = std::mem::replace(open, Box::new(|_| Err(ConnectError::Busy)));
            let names = Arc::clone(&self.0);
            *open = Box::new(move |context| {
                let sink = inner(context)?;
                let mut names = names.lock();
                names.extend(sink.needs_cleanup().then(|| context.sink.clone()));
                Ok(sink)
            });
        }
        graph
    }

    /// Returns the name of each registered sink, with a graph that contains only that sink.
    pub(crate) fn graphs(&self, graph: impl FnOnce() -> Graph) -> Vec<(String, Graph)> {
        let names = self.0.lock();
        let vertices = if names.is_empty() { Vec::new() } else { graph().vertices };
        let sinks = vertices.into_iter().filter(|vertex| names.contains(&vertex.name));
        let single_vertex_graph = |vertex| Graph {
            vertices: vec![vertex],
            ..Graph::default()
        };
        sinks
            .map(|vertex| (vertex.name.clone(), single_vertex_graph(vertex)))
            .collect()
    }
}
