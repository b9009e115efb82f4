//! `proffer volumes export`: writes a persistent volume as a tar archive.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use proffer_units::format_bytes;
use tokio::task::block_in_place;

use super::TransferArgs;
use super::client::VolumeClient;
use crate::exit::Failure;
use crate::platform;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    /// Archive to write, or `-` for standard output. An existing file is replaced once the export is complete.
    file: PathBuf,
}

pub(super) async fn run(client: &VolumeClient<'_>, args: &ExportArgs) -> Result<(), Failure> {
    let path = &args.file;
    let bytes = if path == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err(Failure::usage(
                "standard output is a terminal; redirect it, or name a file",
            ));
        }
        download(client, path, |chunk| platform::write_all(io::stdout().lock(), chunk)).await?
    } else if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        // A pipe or a device cannot be replaced.
        let mut file = File::options().write(true).open(path).map_err(write_failure(path))?;
        download(client, path, |chunk| file.write_all(chunk)).await?
    } else {
        let (mut interrupts, mut terminations) = (platform::interrupts()?, platform::terminations()?);
        let cancelled = || Failure::failed("the export was cancelled");
        tokio::select! {
            bytes = download_atomically(client, path) => bytes?,
            _ = interrupts.recv() => return Err(cancelled()),
            _ = terminations.recv() => return Err(cancelled()),
        }
    };
    eprintln!(
        "exported volume {}: {}",
        args.transfer.volume.volume,
        format_bytes(bytes)
    );
    Ok(())
}

/// Writes a file that only its owner may read, and that gets its name once it is complete and durable.
async fn download_atomically(client: &VolumeClient<'_>, path: &Path) -> Result<u64, Failure> {
    let destination = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let directory = destination.parent().unwrap_or(&destination);
    let partial = tempfile::Builder::new().suffix(".partial").tempfile_in(directory);
    let mut partial = partial.map_err(write_failure(path))?;
    let bytes = download(client, path, |chunk| partial.write_all(chunk)).await?;
    let committed = block_in_place(|| {
        partial.as_file().sync_all()?;
        partial.persist(&destination)?;
        proffer_files::platform::sync_directory(directory)
    });
    committed.map(|()| bytes).map_err(write_failure(path))
}

async fn download(
    client: &VolumeClient<'_>,
    path: &Path,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<u64, Failure> {
    let transfer = async {
        let mut export = client.export().await?;
        while let Some(chunk) = export.next().await? {
            block_in_place(|| write(&chunk)).map_err(write_failure(path))?;
        }
        Ok(export.progress.bytes())
    };
    client.while_reachable(transfer).await
}

fn write_failure(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot write the archive to {}: {error}", path.display()))
}
