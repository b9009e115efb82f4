//! `proffer volumes import`: fills a persistent volume from a tar archive.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::{Path, PathBuf};

use proffer_files::platform::FileExt as _;
use proffer_units::format_bytes;
use tokio::sync::mpsc;

use super::TransferArgs;
use super::client::VolumeClient;
use super::progress::Progress;
use crate::exit::Failure;

const CHUNK_BYTES: usize = 256 << 10;
/// The two zero blocks at the end of a tar archive.
const END_MARKER: [u8; 1024] = [0; _];

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    /// Uncompressed tar archive to read, or `-` for standard input.
    file: PathBuf,
    /// Delete the data that the volume holds.
    #[arg(long)]
    replace: bool,
}

pub(super) async fn run(client: &VolumeClient<'_>, args: &ImportArgs) -> Result<(), Failure> {
    let read_failure = |error| Failure::failed(format!("cannot read the archive {}: {error}", args.file.display()));
    let (mut chunks, total) = if args.file != Path::new("-") {
        let file = File::open(&args.file).map_err(read_failure)?;
        let total = checked_length(&file).map_err(read_failure)?;
        (read_chunks(file), total)
    } else if io::stdin().is_terminal() {
        return Err(Failure::usage(
            "standard input is a terminal; redirect it, or name a file",
        ));
    } else {
        (read_chunks(io::stdin()), None)
    };
    let mut progress = Progress::new(total);
    let next = async || {
        let chunk = chunks.recv().await.transpose().map_err(read_failure)?;
        Ok(chunk.inspect(|chunk| progress.advance(chunk.len())))
    };
    let setuid_removed = client.while_reachable(client.import(args.replace, next)).await?;
    let bytes = progress.bytes();
    drop(progress);
    if setuid_removed > 0 {
        eprintln!("proffer: files imported without their setuid or setgid bit: {setuid_removed}");
    }
    eprintln!(
        "imported volume {}: {}",
        args.transfer.volume.volume,
        format_bytes(bytes)
    );
    Ok(())
}

/// Returns the length of a regular file. Rejects one that is plainly truncated before the volume's data is deleted.
fn checked_length(file: &File) -> io::Result<Option<u64>> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(None);
    }
    let (length, mut end) = (metadata.len(), END_MARKER.map(|_| 1));
    if let Some(offset) = length.checked_sub(end.len() as u64) {
        file.read_exact_at(&mut end, offset)?;
        // On Windows the read has moved the position.
        io::Seek::rewind(&mut &*file)?;
    }
    match end == END_MARKER && length % 512 == 0 {
        true => Ok(Some(length)),
        false => Err(io::Error::other("it is truncated, compressed, or not a tar archive")),
    }
}

/// Reads on a detached thread, so that a blocked read does not delay the exit after a failure.
fn read_chunks(mut input: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, chunks) = mpsc::channel(2);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| buffer[..length].to_vec()),
            };
            if sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    chunks
}
