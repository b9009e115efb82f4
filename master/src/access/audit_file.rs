//! The audit file, and the thread that writes it. A hung disk therefore blocks neither the master's event loop nor its
//! network threads.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use tokio::sync::oneshot;

/// The size at which the file is rotated to `FILE.1`, replacing the previous one.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The number of lines that may wait for the disk. Further lines go to the master's log.
const QUEUED_MAX: usize = 16_384;
/// The maximum time that a response waits for its line.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

enum Job {
    Append(String),
    /// Reports that all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

/// The handle to the thread, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct AuditWriter {
    jobs: SyncSender<Job>,
    /// True once a line has gone to the master's log because the queue was full.
    has_overflowed: AtomicBool,
}

impl AuditWriter {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = AuditFile::open(path)?;
        Self::start(move |line| {
            if let Err(error) = file.append(line) {
                let path = file.path.display();
                tracing::error!(%error, %path, line, "failed to write to the audit file");
            }
        })
    }

    fn start(mut append: impl FnMut(&str) + Send + 'static) -> io::Result<Self> {
        let (jobs, queued) = sync_channel(QUEUED_MAX);
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            for job in queued {
                match job {
                    Job::Append(line) => append(&line),
                    // The caller may have timed out.
                    Job::Flush(done) => drop(done.send(())),
                }
            }
        })?;
        let has_overflowed = AtomicBool::new(false);
        Ok(Self { jobs, has_overflowed })
    }

    /// Queues a line. Never blocks.
    pub(super) fn append(&self, line: String) {
        if let Err(TrySendError::Full(Job::Append(line))) = self.jobs.try_send(Job::Append(line)) {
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
    length: u64,
}

impl AuditFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        let length = file.metadata()?.len();
        Ok(Self {
            path: path.to_path_buf(),
            file,
            length,
        })
    }

    fn append(&mut self, line: &str) -> io::Result<()> {
        if self.length > 0 && self.length + line.len() as u64 >= FILE_BYTES_MAX {
            let mut rotated = self.path.clone().into_os_string();
            rotated.push(".1");
            fs::rename(&self.path, rotated)?;
            *self = Self::open(&self.path)?;
        }
        let line = format!("{line}\n");
        self.file.write_all(line.as_bytes())?;
        self.length += line.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_never_grows_beyond_its_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let mut audit_file = AuditFile::open(&path).unwrap();
        audit_file.append("first").unwrap();
        audit_file.length = FILE_BYTES_MAX - 3;
        audit_file.append("second").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "second\n");
        assert_eq!(fs::read_to_string(directory.path().join("audit.1")).unwrap(), "first\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_blocks_no_caller_and_queued_lines_are_written_later() {
        let (disk, written) = sync_channel(0);
        let writer = AuditWriter::start(move |line| drop(disk.send(line.to_owned()))).unwrap();
        writer.append("first".to_owned());
        writer.flush().await;
        (0..QUEUED_MAX + 1).for_each(|_| writer.append("later".to_owned()));
        writer.flush().await;
        assert!(writer.has_overflowed.load(Ordering::Relaxed));
        assert_eq!(written.iter().take(2).collect::<Vec<_>>(), ["first", "later"]);
    }
}
