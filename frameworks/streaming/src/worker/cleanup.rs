//! Cleanup of the transactions that earlier attempts left open, and that no restored sink would end.
//!
//! After a job was cancelled or has failed, the scheduler launches a cleanup task, which reads no input. After a rollback
//! or a return to a savepoint, worker 0 cleans up before it starts.

use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_stream_engine::connect::ConnectError;
use proffer_stream_engine::dataflow::Graph;
use proffer_stream_engine::internal::sinks;
use proffer_stream_engine::state::store::{Store, StoreError};

use super::recovery;
use crate::assignment::{Assignment, CLEANUP_TIMEOUT};
use crate::report::Exit;
use crate::resume;

const BACKOFF: Duration = Duration::from_secs(2);

/// Retries while Kafka or the store is unavailable, until [`CLEANUP_TIMEOUT`].
pub(super) fn run(assignment: &Assignment, build: impl Fn() -> Result<Graph, String>) -> Exit {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    loop {
        match build().map(|graph| clean_up(assignment, graph)) {
            Ok(Ok(())) => return Exit::Ended,
            Ok(Err(error @ (ConnectError::Again { .. } | ConnectError::Busy))) if Instant::now() < deadline => {
                tracing::warn!(
                    error = with_causes(&error),
                    "failed to commit or abort the open transactions of the job's sinks; retrying"
                );
                thread::sleep(BACKOFF);
            }
            Ok(Err(error)) => {
                tracing::error!(
                    error = with_causes(&error),
                    "failed to commit or abort the open transactions of the job's sinks"
                );
                return Exit::Fault;
            }
            Err(error) => {
                tracing::error!(error, "failed to build the job");
                return Exit::Program;
            }
        }
    }
}

fn clean_up(assignment: &Assignment, graph: Graph) -> Result<(), ConnectError> {
    let store_error = |error: StoreError| {
        let message = "failed to access the snapshot";
        if is_unreadable(&error) {
            return ConnectError::permanent(message, with_causes(&error));
        }
        ConnectError::retriable(message, with_causes(&error))
    };
    let read = || -> Result<_, StoreError> {
        let store = Store::open(&assignment.store)?;
        let path = recovery::manifest_for_cleanup(assignment, &store)?;
        let manifest = path.map(|path| store.read_manifest(&path)).transpose()?;
        Ok(manifest.map(|manifest| (store, manifest)))
    };
    let snapshot = match read() {
        // Without a snapshot, the job has no transaction to commit. So ignore the error: an unreadable store may be the
        // very reason why the job failed.
        Err(_) if assignment.begin.manifest.is_none() => None,
        snapshot => snapshot.map_err(store_error)?,
    };

    let snapshot = snapshot.as_ref().map(|(store, manifest)| (store, manifest));
    let graphs = former_graphs().into_iter().chain([graph]).collect();
    let errors = sinks::clean_up(graphs, &assignment.job, assignment.attempt, snapshot).map_err(store_error)?;
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// Cleans up on worker 0. `abandoned` is the job's latest snapshot, if the attempt starts from another one or from none.
///
/// Errors of sinks are only logged, because an unusable sink may be the reason for the rollback.
pub(super) fn before_start(
    assignment: &Assignment,
    store: &Store,
    abandoned: Option<&str>,
    build: &dyn Fn() -> Result<Graph, String>,
) -> Result<(), StoreError> {
    let Assignment { job, begin, .. } = assignment;
    let mut graphs = former_graphs();
    graphs.extend(abandoned.and_then(|_| build().ok()));
    if graphs.is_empty() {
        return Ok(());
    }

    let latest = abandoned.or(begin.manifest.as_deref());
    let latest = latest.map(|path| store.read_manifest(path)).transpose();
    let cleaned =
        latest.and_then(|latest| sinks::clean_up(graphs, job, assignment.attempt, Some(store).zip(latest.as_ref())));
    let causes: Vec<String> = match cleaned {
        // An unreadable snapshot may be the reason for the return to a savepoint.
        Err(error) if is_unreadable(&error) => vec![with_causes(&error)],
        cleaned => cleaned?.iter().map(|error| with_causes(error)).collect(),
    };
    for cause in causes {
        tracing::warn!(
            cause,
            "failed to commit or abort the staged output of an earlier attempt"
        );
    }

    // An attempt without a publication record was continued by a later one, which has committed its output first.
    let savepoint = begin
        .savepoints
        .iter()
        .find(|savepoint| begin.manifest.as_ref() == Some(&savepoint.manifest));
    if let Some(savepoint) = savepoint.filter(|_| abandoned.is_some()) {
        let manifest = store.read_manifest(&savepoint.manifest)?;
        if !sinks::has_publication(store, &manifest)? {
            sinks::record_publication(store, job, manifest.attempt, manifest.epoch)?;
        }
    }
    Ok(())
}

/// A script that cannot be planned has never run.
fn former_graphs() -> Vec<Graph> {
    let scripts = resume::former_scripts().into_iter();
    scripts.filter_map(|script| script.plan().ok()??.graph().ok()).collect()
}

fn is_unreadable(error: &StoreError) -> bool {
    error.is_not_found() || matches!(error, StoreError::Broken { .. })
}
