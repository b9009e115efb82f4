//! Cleanup, publication records and previews of sinks.

use crate::connect::ConnectError;
use crate::dataflow::{self, Graph};
pub use crate::lower::preview::preview;
use crate::state::Download;
use crate::state::manifest::Manifest;
use crate::state::publication::Publication;
use crate::state::store::{Store, StoreError};
pub use crate::update::rewind::sinks_with_stale_rows;

/// Like [`dataflow::clean_up`], for several versions of a job. Returns the sinks' errors, the retriable ones first.
pub fn clean_up(
    graphs: Vec<Graph>,
    job: &str,
    attempt: u64,
    snapshot: Option<(&Store, &Manifest)>,
) -> Result<Vec<ConnectError>, StoreError> {
    dataflow::clean_up_all(graphs, job, attempt, snapshot)
}

/// Records that all sinks have committed the output of an attempt up to `epoch`.
pub fn record_publication(store: &Store, job: &str, attempt: u64, epoch: u64) -> Result<(), StoreError> {
    store.write_publication(job, attempt, &Publication::complete(epoch))
}

/// Returns true if a publication record covers a snapshot.
pub fn has_publication(store: &Store, manifest: &Manifest) -> Result<bool, StoreError> {
    Ok(store.read_publication(manifest)?.is_some())
}

/// Keeps the sinks of a restored snapshot from repeating the commits that its publication record covers.
pub fn restore_publication(store: &Store, manifest: &Manifest, download: &mut Download) -> Result<(), StoreError> {
    download.restore.publication = store.read_publication(manifest)?;
    Ok(())
}
