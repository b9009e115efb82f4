//! The audit file, and the thread that writes it. A hung disk therefore blocks neither the master's event loop nor its
//! network threads.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use tokio::sync::oneshot;

/// The size at which a file is rotated to `FILE.1`, replacing the previous one.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The number of lines that may wait for the disk. Further lines go to the master's log.
const QUEUED_MAX: usize = 16_384;
/// The maximum time that a response waits for its line.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

enum Job {
    /// Appends a line to the audit file, or to the file beside it with this suffix.
    Append(String, Option<String>),
    /// Reports that all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

/// The handle to the thread, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct AuditWriter {
    jobs: SyncSender<Job>,
    /// True if the files are rotated, which deletes lines.
    pub(super) rotates: bool,
    /// True once a line has gone to the master's log because the queue was full.
    has_overflowed: AtomicBool,
}

impl AuditWriter {
    /// Opens the file. A pipe or a device is never rotated.
    pub(super) fn open(path: &Path, rotates: bool) -> io::Result<Self> {
        let mut file = AuditFile::open(path)?;
        let rotates = rotates && file.file.metadata()?.is_file();
        let bytes_max = if rotates { FILE_BYTES_MAX } else { u64::MAX };
        Self::start(rotates, move |line, suffix| {
            let written = match suffix {
                None => file.append(line, bytes_max),
                Some(suffix) => AuditFile::open(&with_suffix(&file.path, suffix))
                    .and_then(|mut other| other.append(line, bytes_max)),
            };
            if let Err(error) = written {
                let path = file.path.display();
                tracing::error!(%error, %path, suffix, line, "failed to write to the audit file");
            }
        })
    }

    fn start(rotates: bool, mut append: impl FnMut(&str, Option<&str>) + Send + 'static) -> io::Result<Self> {
        let (jobs, queued) = sync_channel(QUEUED_MAX);
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            for job in queued {
                match job {
                    Job::Append(line, suffix) => append(&line, suffix.as_deref()),
                    // The caller may have timed out.
                    Job::Flush(done) => drop(done.send(())),
                }
            }
        })?;
        let has_overflowed = AtomicBool::new(false);
        Ok(Self {
            jobs,
            rotates,
            has_overflowed,
        })
    }

    /// Queues a line. Never blocks.
    pub(super) fn append(&self, line: String, suffix: Option<String>) {
        if let Err(TrySendError::Full(Job::Append(line, _))) = self.jobs.try_send(Job::Append(line, suffix)) {
            if !self.has_overflowed.swap(true, Ordering::Relaxed) {
                tracing::error!("writes to the audit file hang; further lines go to this log until its disk works");
            }
            tracing::info!(target: "audit", "{line}");
        }
    }

    /// Waits until the queued lines are written, but at most for [`FLUSH_TIMEOUT`].
    pub(super) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.jobs.try_send(Job::Flush(done)).is_ok() {
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, written).await;
        }
    }
}

#[derive(Debug)]
struct AuditFile {
    path: PathBuf,
    file: File,
}

impl AuditFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        let path = path.to_path_buf();
        Ok(Self { path, file })
    }

    fn append(&mut self, line: &str, bytes_max: u64) -> io::Result<()> {
        // Another program, such as logrotate, may have renamed, removed or truncated the file.
        let mut open = self.file.metadata()?;
        if !fs::metadata(&self.path).is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            *self = Self::open(&self.path)?;
            open = self.file.metadata()?;
        }
        if open.len() > 0 && open.len() + line.len() as u64 >= bytes_max {
            fs::rename(&self.path, with_suffix(&self.path, ".1"))?;
            *self = Self::open(&self.path)?;
        }
        self.file.write_all(format!("{line}\n").as_bytes())
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_file_is_rotated_unless_rotation_is_off() {
        for rotates in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("audit");
            File::create(&path).unwrap().set_len(FILE_BYTES_MAX - 3).unwrap();
            let writer = AuditWriter::open(&path, rotates).unwrap();
            writer.append("next".to_owned(), None);
            let expected = if rotates { 5 } else { FILE_BYTES_MAX + 2 };
            for _ in 0..60 {
                writer.flush().await;
            }
            assert_eq!(fs::metadata(&path).unwrap().len(), expected);
            assert_eq!(with_suffix(&path, ".1").exists(), rotates);
        }
    }

    #[test]
    fn another_program_can_rename_or_truncate_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let (path, renamed) = (directory.path().join("audit"), directory.path().join("old"));
        let mut audit_file = AuditFile::open(&path).unwrap();
        audit_file.append("first", u64::MAX).unwrap();
        fs::rename(&path, &renamed).unwrap();
        audit_file.append("second", u64::MAX).unwrap();
        assert_eq!(fs::read_to_string(&renamed).unwrap(), "first\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "second\n");
        fs::write(&path, "").unwrap();
        audit_file.append("third", u64::MAX).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "third\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_blocks_no_caller_and_queued_lines_are_written_later() {
        let (disk, written) = sync_channel(0);
        let writer = AuditWriter::start(true, move |line, _| drop(disk.send(line.to_owned()))).unwrap();
        writer.append("first".to_owned(), None);
        writer.flush().await;
        (0..QUEUED_MAX + 1).for_each(|_| writer.append("later".to_owned(), None));
        writer.flush().await;
        assert!(writer.has_overflowed.load(Ordering::Relaxed));
        assert_eq!(written.iter().take(2).collect::<Vec<_>>(), ["first", "later"]);
    }
}
