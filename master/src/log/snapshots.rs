//! Snapshot files: `<index>-<term>.snapshot`, each `magic 8 | crc u32 | eraftpb.Snapshot`.
//!
//! A file is written under a temporary name, synced and renamed before the raft log references it. At startup the
//! referenced file must be intact, because the entries that it covers are gone. Any other file is left over from a
//! crash, and is removed.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use proffer_files::modes;
use proffer_replication::eraftpb::Snapshot;
use proffer_replication::{Position, position};
use protobuf::Message as _;

use crate::faults;

const MAGIC: &[u8; 8] = b"PROFSNP\x01";
const SUFFIX: &str = ".snapshot";

/// The snapshot directory.
#[derive(Debug, Clone)]
pub struct Snapshots {
    directory: PathBuf,
}

/// A failure to write or read a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {action} snapshot {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The snapshot is missing or corrupt.
    #[error("failed to load snapshot {}: {problem}. {}", path.display(), crate::log::ADVICE)]
    Damaged { path: PathBuf, problem: &'static str },
}

impl Snapshots {
    /// Opens the directory, and creates it if it is missing.
    pub fn create(directory: PathBuf) -> io::Result<Self> {
        modes::create_directory(&directory, modes::PRIVATE_DIRECTORY)?;
        Ok(Self { directory })
    }

    /// Writes a snapshot durably.
    pub fn save(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let path = self.path(position(snapshot));
        self.write(&path, snapshot).map_err(|source| Error::Io {
            action: "write",
            path,
            source,
        })
    }

    /// Reads the snapshot that the log references.
    ///
    /// # Errors
    /// The snapshot is missing or corrupt, or the disk failed.
    pub fn load(&self, position: Position) -> Result<Snapshot, Error> {
        let path = self.path(position);
        let damaged = |problem| Error::Damaged {
            path: path.clone(),
            problem,
        };
        let bytes = fs::read(&path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => damaged("the snapshot file is missing"),
            _ => Error::Io {
                action: "read",
                path: path.clone(),
                source,
            },
        })?;
        let snapshot = decode(&bytes).map_err(damaged)?;
        if proffer_replication::position(&snapshot) != position {
            return Err(damaged("the snapshot's index and term do not match its file name"));
        }
        Ok(snapshot)
    }

    /// Removes all files except the snapshot at `position`. Failures are harmless and ignored.
    pub fn remove_others(&self, position: Position) {
        let keep = self.path(position);
        let Ok(entries) = fs::read_dir(&self.directory) else {
            return;
        };
        for path in entries.flatten().map(|entry| entry.path()).filter(|path| *path != keep) {
            let _ = fs::remove_file(path);
        }
    }

    fn path(&self, position: Position) -> PathBuf {
        let Position { index, term } = position;
        self.directory.join(format!("{index:016x}-{term:016x}{SUFFIX}"))
    }

    fn write(&self, path: &Path, snapshot: &Snapshot) -> io::Result<()> {
        let body = snapshot.write_to_bytes().map_err(io::Error::other)?;
        let unfinished = path.with_extension("unfinished");
        let mut file = File::create(&unfinished)?;
        modes::set(&unfinished, modes::PRIVATE_FILE)?;
        file.write_all(MAGIC)?;
        file.write_all(&crc32c::crc32c(&body).to_le_bytes())?;
        file.write_all(&body)?;
        file.sync_all()?;
        faults::SNAPSHOT_BEFORE_RENAME.reach()?;
        fs::rename(&unfinished, path)?;
        faults::SNAPSHOT_RENAMED.reach()?;
        File::open(&self.directory)?.sync_all()
    }
}

fn decode(bytes: &[u8]) -> Result<Snapshot, &'static str> {
    let body = bytes
        .strip_prefix(MAGIC)
        .ok_or("the file does not start with the snapshot signature")?;
    let (crc, body) = body.split_at_checked(4).ok_or("the snapshot file is truncated")?;
    if crc != crc32c::crc32c(body).to_le_bytes() {
        return Err("checksum mismatch");
    }
    Snapshot::parse_from_bytes(body).map_err(|_| "the snapshot cannot be decoded")
}

#[cfg(test)]
mod tests {
    use proffer_replication::bootstrap;

    use super::*;

    #[test]
    fn a_snapshot_reads_back_and_leftovers_go() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let snapshots = Snapshots::create(directory.path().to_path_buf())?;
        let snapshot = bootstrap(&[1], b"registry".to_vec());
        snapshots.save(&snapshot)?;
        fs::write(directory.path().join("leftover.unfinished"), "x")?;
        snapshots.remove_others(position(&snapshot));
        assert_eq!(fs::read_dir(directory.path())?.count(), 1);
        assert_eq!(snapshots.load(position(&snapshot))?, snapshot);
        Ok(())
    }

    #[test]
    fn a_damaged_or_missing_snapshot_is_refused() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let snapshots = Snapshots::create(directory.path().to_path_buf())?;
        let snapshot = bootstrap(&[1], b"registry".to_vec());
        let missing = snapshots.load(position(&snapshot));
        assert!(matches!(missing, Err(Error::Damaged { .. })), "{missing:?}");
        snapshots.save(&snapshot)?;
        let path = snapshots.path(position(&snapshot));
        let whole = fs::read(&path)?;
        for bit in 0..whole.len() * 8 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &damaged)?;
            let loaded = snapshots.load(position(&snapshot));
            assert!(matches!(loaded, Err(Error::Damaged { .. })), "bit {bit}: {loaded:?}");
        }
        Ok(())
    }
}
