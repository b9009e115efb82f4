//! `proffer masters backup` and `proffer masters restore`.

use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_proto::backup_file;
use proffer_proto::internal::registry::Registry;
use proffer_proto::masters::BackupHead;
use serde::Serialize;

use crate::commands::{ClusterArgs, OrFail, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, columns};
use crate::platform::work_directory;

#[derive(Debug, Serialize)]
struct BackupRow {
    file: String,
    cluster: String,
    cluster_id: String,
    taken_ms: i64,
    agents: usize,
    frameworks: usize,
    state_keys: usize,
}

columns!(row: BackupRow {
    "FILE" => row.file,
    "CLUSTER" => row.cluster,
    "AGENTS" => row.agents,
    "FRAMEWORKS" => row.frameworks,
    "STATE KEYS" => row.state_keys,
});

fn row(path: &Path, head: &BackupHead, registry: &Registry) -> BackupRow {
    BackupRow {
        file: path.display().to_string(),
        cluster: head.cluster.clone(),
        cluster_id: head.cluster_id.clone(),
        taken_ms: head.taken_ms,
        agents: registry.agents.len(),
        frameworks: registry.frameworks.len(),
        state_keys: registry.state.len(),
    }
}

pub(super) async fn create(
    cluster: &ClusterArgs,
    output: &OutputArgs,
    work_dir: Option<&Path>,
    path: &Path,
) -> Result<(), Failure> {
    let bytes = match work_dir {
        Some(directory) => work_directory::back_up(directory)?,
        None => cluster.group().backup().await.or_fail(cluster)?,
    };
    // Validate now, so that a truncated backup is not first noticed during a restore.
    let (head, registry) = backup_file::decode_internal(bytes.clone().into())
        .map_err(|problem| Failure::failed(format!("the backup is incomplete: {problem}")))?;
    // The backup holds the state of all frameworks, so only its owner may read it.
    write_private(path, &bytes)
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    Ok(output::print(output.output, &[row(path, &head, &registry)])?)
}

pub(super) fn restore(output: &OutputArgs, work_dir: &Path, path: &Path) -> Result<(), Failure> {
    let row = work_directory::restore(work_dir, path, |head, registry| row(path, head, registry))?;
    Ok(output::print(output.output, &[row])?)
}
