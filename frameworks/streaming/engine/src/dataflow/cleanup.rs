//! Cleanup of sinks that no restart will recover: after a job was cancelled, has failed, was rolled back or has returned
//! to a savepoint. It commits the output that the last snapshot covers, aborts the rest, and writes the attempt's
//! [publication record](crate::state::publication).

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_errors::with_causes;

use super::graph::{Body, Graph, OpenSink};
use super::sink::restored_handles;
use crate::connect::{ConnectError, SinkContext, needs_cleanup};
use crate::job_id;
use crate::plan::Kind;
use crate::state::manifest::Manifest;
use crate::state::publication::Publication;
use crate::state::store::{Store, StoreError};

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
    let errors = clean_up_all(vec![graph], job, attempt, snapshot);
    let errors =
        errors.map_err(|error| ConnectError::retriable("failed to access the snapshot", with_causes(&error)))?;
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// Like [`clean_up`], for the sinks of several versions of the job. Returns their errors, the retriable ones first.
pub(crate) fn clean_up_all(
    graphs: Vec<Graph>,
    job: &str,
    attempt: u64,
    snapshot: Option<(&Store, &Manifest)>,
) -> Result<Vec<ConnectError>, StoreError> {
    let epoch = snapshot.map_or(0, |(_, manifest)| manifest.epoch);
    let recorded = snapshot.map_or(Ok(None), |(store, manifest)| store.read_publication(manifest))?;
    let recorded = recorded.unwrap_or_else(|| Publication::unknown(epoch));
    let mut publication = recorded.clone();
    let mut errors = Vec::new();
    for (name, open) in graphs.into_iter().flat_map(staging_sinks) {
        let mut handles = snapshot.map_or(Ok(Vec::new()), |(store, manifest)| read_handles(store, manifest, &name))?;
        handles.retain(|handle| !publication.is_committed(&name, handle));
        let context = SinkContext {
            job: job_id::public(job).to_owned(),
            attempt,
            sink: name,
            index: 0,
            peers: 1,
            restored: epoch,
        };
        errors.extend(clean_up_sink(open, &context, &mut handles).err());
        publication.set_uncommitted(&context.sink, &handles);
    }

    // The record of a later snapshot has handles that this one lacks.
    if let Some((store, manifest)) = snapshot.filter(|_| publication != recorded && recorded.epoch == epoch) {
        store.write_publication(&manifest.job, manifest.attempt, &publication)?;
    }
    errors.sort_by_key(|error| !is_retriable(error));
    Ok(errors)
}

/// The sinks that may need cleanup. Without a plan, that shows only when a sink is opened.
fn staging_sinks(graph: Graph) -> impl Iterator<Item = (String, OpenSink)> {
    let nodes = graph.plan.unwrap_or_default().nodes.into_iter();
    let others = nodes.filter(|node| matches!(&node.kind, Kind::Sink(sink) if !needs_cleanup(&sink.options)));
    let others: BTreeSet<String> = others.map(|node| node.name).collect();
    graph.vertices.into_iter().filter_map(move |vertex| match vertex.body {
        Body::Sink { open } if !others.contains(&vertex.name) => Some((vertex.name, open)),
        _ => None,
    })
}

fn read_handles(store: &Store, manifest: &Manifest, sink: &str) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut manifest = manifest.clone();
    manifest.parts.retain(|part| part.participant == sink);
    restored_handles(sink, &store.restore(&manifest, 0, 1)?).map_err(|why| StoreError::Broken {
        path: manifest.path(),
        why,
    })
}

/// Removes the handles that it has committed.
fn clean_up_sink(open: OpenSink, context: &SinkContext, handles: &mut Vec<Vec<u8>>) -> Result<(), ConnectError> {
    let mut sink = open(context)?;
    if !sink.needs_cleanup() {
        return Ok(());
    }
    let mut committed = Ok(());
    for handle in handles.clone() {
        match sink.commit(&handle) {
            Ok(()) => handles.retain(|other| *other != handle),
            // Return before `sweep`, which aborts all uncommitted transactions: a retry could still commit this one.
            Err(error) if is_retriable(&error) => return Err(error),
            Err(error) => committed = committed.and(Err(error)),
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
