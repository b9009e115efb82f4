//! `proffer job download`: copies the declared outputs of the tasks that have succeeded, and verifies them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_files::platform::permissions;
use proffer_jobs::Indices;
use proffer_jobs::outputs::{CHUNK_BYTES, StepOutputs, TaskOutputs};
use proffer_units::{format_bytes, hex};
use ring::digest::{Context, SHA256};
use tokio::task::JoinSet;

use super::{Target, decode, path};
use crate::commands::session::stdio::warn;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::percent_encoded;
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

/// The number of tasks whose outputs are copied at once.
const PARALLEL: usize = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct DownloadArgs {
    /// Destination; by default a directory named after the run. Existing files are replaced, and none is deleted.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Only the tasks of this step.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Only the task with this index.
    #[arg(long, value_name = "NUMBER")]
    index: Option<u32>,
}

/// One task whose outputs are copied.
struct TaskDownload {
    name: String,
    route: String,
    /// The command that runs the task again.
    retry: String,
    destination: PathBuf,
}

#[derive(Default)]
struct Totals {
    files: u64,
    bytes: u64,
    failures: u64,
    /// True if a plain retry would repeat a task that has failed to download.
    has_lost_outputs: bool,
    /// The files without a recorded checksum.
    unverified: u64,
}

pub(super) async fn run(target: &Target, args: &DownloadArgs) -> Result<(), Failure> {
    let status = target.run_status().await?;
    let route = format!("{}/outputs", path(status.stable_id()));
    let list_route = format!("{route}?superseded=true");
    let steps: Vec<StepOutputs> = target.scheduler.request("GET", &list_route, None).await?;
    let root = match &args.to {
        Some(directory) => directory.clone(),
        // An id with a team gives a directory for each team.
        None => checked_relative_path(&status.id)?.to_owned(),
    };
    let (mut tasks, mut incomplete) = (Vec::new(), 0);
    let is_selected = |index: &&u32| args.index.is_none_or(|selected| selected == **index);
    for step in steps
        .iter()
        .filter(|step| args.step.as_ref().is_none_or(|name| *name == step.name))
    {
        incomplete += step.incomplete.iter().filter(is_selected).count();
        warn_about_superseded(step, args.index);
        for index in step.succeeded.iter().filter(is_selected) {
            let mut destination = root.clone();
            destination.extend((status.steps.len() > 1).then_some(checked_relative_path(&step.name)?));
            destination.extend(step.is_indexed.then(|| index.to_string()));
            tasks.push(TaskDownload {
                name: format!("{}.{index}", step.name),
                route: format!("{route}/{}/{index}", step.name),
                retry: format!("proffer job retry {} --step {} --index {index}", status.id, step.name),
                destination,
            });
        }
    }
    if tasks.is_empty() && incomplete == 0 {
        return Err(nothing_selected(&status.id, &steps));
    }
    let totals = copy_all(target, tasks).await?;
    let noun = if totals.files == 1 { "file" } else { "files" };
    eprintln!(
        "downloaded {} {noun}, {}, to {}",
        totals.files,
        format_bytes(totals.bytes),
        root.display()
    );
    if totals.unverified > 0 {
        let count = totals.unverified;
        warn(format!(
            "{count} of them could not be verified, because agents of older releases record no checksums"
        ));
    }
    match (incomplete, totals.failures) {
        (0, 0) => Ok(()),
        (0, _) if !totals.has_lost_outputs => Err(Failure::failed("the download is incomplete")),
        (0, _) => Err(Failure::failed(format!(
            "the download is incomplete; `proffer job retry {}` repeats the tasks whose outputs are lost",
            status.id
        ))),
        _ => Err(Failure::failed(format!(
            "the download is incomplete: {incomplete} of the selected tasks did not succeed or have not finished"
        ))),
    }
}

/// The scheduler lists a task with outputs from before a retry as both succeeded and incomplete.
fn warn_about_superseded(step: &StepOutputs, selected: Option<u32>) {
    let mut superseded = step.incomplete.clone();
    superseded.retain(|index| selected.is_none_or(|selected| selected == *index));
    superseded.retain(|index| step.succeeded.binary_search(index).is_ok());
    if !superseded.is_empty() {
        warn(format!(
            "step {}, index {}: the outputs are from before a retry that has not replaced them",
            step.name,
            Indices::from_iter(superseded)
        ));
    }
}

fn nothing_selected(id: &str, steps: &[StepOutputs]) -> Failure {
    let mut parts = vec![format!("no selected task of {id} has run with the field `outputs`")];
    for step in steps.iter().filter(|step| !step.succeeded.is_empty()) {
        let indices: Indices = step.succeeded.iter().copied().collect();
        parts.push(format!("the step {} has outputs for index {indices}", step.name));
    }
    Failure::not_found(parts.join("; "))
}

async fn copy_all(target: &Target, mut tasks: Vec<TaskDownload>) -> Result<Totals, Failure> {
    tasks.reverse();
    let (count, tasks, totals) = (tasks.len(), Arc::new(Mutex::new(tasks)), Arc::new(Mutex::default()));
    let mut workers = JoinSet::new();
    for _ in 0..PARALLEL.min(count) {
        let client = SchedulerClient::find(&target.scheduler.args()).await?;
        let (tasks, totals) = (tasks.clone(), totals.clone());
        workers.spawn(async move {
            let next = || tasks.lock().pop();
            while let Some(task) = next() {
                task.copy(&client, &totals).await?;
            }
            Ok::<(), Failure>(())
        });
    }
    while let Some(joined) = workers.join_next().await {
        joined.map_err(anyhow::Error::from)??;
    }
    Ok(std::mem::take(&mut totals.lock()))
}

impl TaskDownload {
    /// Reports each failure and continues, unless the scheduler is unreachable.
    async fn copy(&self, client: &SchedulerClient, totals: &Mutex<Totals>) -> Result<(), Failure> {
        let report = |subject: &str, failure: Failure| {
            if failure.kind == FailureKind::Unreachable {
                return Err(failure);
            }
            warn(printable(&format!("task {}: {subject}: {failure}", self.name)));
            let mut totals = totals.lock();
            totals.failures += 1;
            // The command itself reports damaged files and failed writes as `Failed`.
            totals.has_lost_outputs |= failure.kind != FailureKind::Failed;
            Ok(())
        };
        let outputs: TaskOutputs = match client.request("GET", &self.route, None).await {
            Ok(listed) => decode(listed)?,
            Err(failure) => return report("cannot list the outputs", failure),
        };
        for output in &outputs.missing {
            report(output, Failure::failed("the output does not exist"))?;
        }
        for (file, is_executable) in &outputs.files {
            let recorded = outputs.recorded.get(file);
            match self.copy_file(client, file, *is_executable, recorded).await {
                Ok(bytes) => {
                    let mut totals = totals.lock();
                    totals.files += 1;
                    totals.bytes += bytes;
                    totals.unverified += u64::from(recorded.is_none());
                }
                Err(failure) => report(file, failure)?,
            }
        }
        if let Some(file) = find_other_file(&self.destination, &outputs.files) {
            warn(printable(&format!(
                "task {}: {} is not among its outputs, and may be from an earlier download",
                self.name,
                file.display()
            )));
        }
        Ok(())
    }

    /// Writes a regular file, which gets its name only when it has the `recorded` size and checksum. Returns its size.
    async fn copy_file(
        &self,
        client: &SchedulerClient,
        file: &str,
        is_executable: bool,
        recorded: Option<&(u64, String)>,
    ) -> Result<u64, Failure> {
        let destination = self.destination.join(checked_relative_path(file)?);
        let directory = destination.parent().unwrap_or(&self.destination);
        let failed = |error| Failure::failed(format!("cannot write {}: {error}", destination.display()));
        std::fs::create_dir_all(directory).map_err(failed)?;
        let part = match permissions(if is_executable { 0o777 } else { 0o666 }) {
            Ok(permissions) => tempfile::Builder::new().permissions(permissions).tempfile_in(directory),
            // Windows has no modes.
            Err(_) => tempfile::NamedTempFile::new_in(directory),
        };
        let (mut part, mut offset, mut digest) = (part.map_err(failed)?, 0, Context::new(&SHA256));
        while recorded.is_none_or(|(bytes, _)| offset <= *bytes) {
            let route = format!("{}/file?path={}&offset={offset}", self.route, percent_encoded(file));
            let chunk = client.request_bytes("GET", &route, None).await?.bytes()?;
            part.write_all(&chunk).map_err(failed)?;
            digest.update(&chunk);
            offset += chunk.len() as u64;
            if chunk.len() < CHUNK_BYTES {
                break;
            }
        }
        let found = (offset, format!("sha256:{}", hex(digest.finish().as_ref())));
        if recorded.is_some_and(|recorded| *recorded != found) {
            return Err(Failure::failed(format!(
                "the file has changed on its agent since the task wrote it; `{}` writes it again",
                self.retry
            )));
        }
        part.persist(&destination).map_err(|error| failed(error.error))?;
        Ok(offset)
    }
}

/// Returns a file below the directories of these outputs that is not one of them.
fn find_other_file(destination: &Path, files: &BTreeMap<String, bool>) -> Option<PathBuf> {
    let paths = files.keys().filter_map(|file| checked_relative_path(file).ok());
    let expected = BTreeSet::from_iter(paths.clone().map(|path| destination.join(path)));
    let roots = paths.filter_map(|path| Some(destination.join(path.parent()?.components().next()?)));
    let mut directories = Vec::from_iter(BTreeSet::from_iter(roots));
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            } else if !expected.contains(&entry.path()) {
                return Some(entry.path());
            }
        }
    }
    None
}

/// Checks that a path from the cluster stays inside the directory that it is joined to.
fn checked_relative_path(path: &str) -> Result<&Path, Failure> {
    let is_inside = Path::new(path)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    match is_inside && !path.is_empty() {
        true => Ok(Path::new(path)),
        false => Err(Failure::failed(format!(
            "cannot download to {path:?}: the path leaves the destination directory"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_an_earlier_download_is_found_beside_the_outputs() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        std::fs::create_dir_all(root.join("out/deep")).unwrap();
        for file in ["out/new", "total", "notes"] {
            std::fs::write(root.join(file), "").unwrap();
        }
        let files = ["out/new", "total"].map(|file| (file.to_owned(), false)).into();
        assert_eq!(find_other_file(root, &files), None);
        std::fs::write(root.join("out/deep/old"), "").unwrap();
        assert_eq!(find_other_file(root, &files), Some(root.join("out/deep/old")));
    }

    #[test]
    fn a_path_cannot_leave_the_destination() {
        assert!(checked_relative_path("out/..a/b c").is_ok());
        for path in ["", ".", "/etc/passwd", "../a", "a/../../b"] {
            assert!(checked_relative_path(path).is_err(), "{path}");
        }
    }
}
