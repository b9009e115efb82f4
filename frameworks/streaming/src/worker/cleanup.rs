//! The worker of a cleanup task, which the scheduler launches after a job was cancelled or has failed. It ends the
//! transactions that the job's sinks left open, and reads no input.

use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_stream_engine::connect::ConnectError;
use proffer_stream_engine::dataflow::{self, Graph};
use proffer_stream_engine::state::store::{Store, StoreError};

use super::recovery;
use crate::assignment::{Assignment, CLEANUP_TIMEOUT};
use crate::report::Exit;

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
    let read = || -> Result<_, StoreError> {
        let store = Store::open(&assignment.store)?;
        let path = recovery::manifest_for_cleanup(assignment, &store)?;
        let manifest = path.map(|path| store.read_manifest(&path)).transpose()?;
        Ok(manifest.map(|manifest| (store, manifest)))
    };
    let snapshot = match read() {
        Ok(snapshot) => snapshot,
        // Without a snapshot, the job has no transaction to commit. So ignore the error: an unreadable store may be the
        // very reason why the job failed.
        Err(_) if assignment.begin.manifest.is_none() => None,
        Err(error) if error.is_not_found() => {
            return Err(ConnectError::permanent(
                "failed to read the snapshot",
                with_causes(&error),
            ));
        }
        Err(error) => {
            return Err(ConnectError::retriable(
                "failed to read the snapshot",
                with_causes(&error),
            ));
        }
    };
    let snapshot = snapshot.as_ref().map(|(store, manifest)| (store, manifest));
    dataflow::clean_up(graph, &assignment.job, assignment.attempt, snapshot)
}
