//! Log rotation. The supervisor, the shim process that watches a container, copies the container's stdout and stderr
//! pipes into rotating files.
//!
//! A full `stdout` is renamed to `stdout.1`, the previous `stdout.1` to `stdout.2`, and so on. The oldest file is
//! removed. Rotation happens at the end of a line, so only lines longer than [`MARGIN_BYTES`] are split. The files
//! belong to the task's user, who may tamper with them. The supervisor therefore opens only files that it creates, and
//! follows no links.
//!
//! A container is *attached* if a client streams its output and must not miss any. The client acknowledges the offsets
//! that it has read, and unacknowledged output is never removed. The supervisor stops reading the pipe instead, so the
//! task blocks in `write`. Each acknowledgement renews the client's lease. Once the lease expires, the files rotate
//! like those of any other container.

use std::ffi::CStr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use proffer_shim::plan::{LOG_START_ATTRIBUTE, Plan};
use proffer_shim::record::{Acknowledgement, Text};

use crate::syscalls::{self, Descriptor, Errno};
use crate::time_index_file::TimeIndexFile;

/// The distance from the size limit within which a file is rotated at the next line end.
const MARGIN_BYTES: u64 = 64 << 10;
/// The size of one read, which is the capacity of a pipe.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of reads from one pipe before the supervisor handles other events.
const READS_MAX: usize = 16;
/// For each stream, the names of its current file and of its time index.
const NAMES: [(&CStr, &CStr); 2] = [(c"stdout", c".stdout.times"), (c"stderr", c".stderr.times")];
const TEMPORARY_NAME: &CStr = c".output.tmp";

/// Bytes of all streams that could not be stored.
static LOST_BYTES: AtomicU64 = AtomicU64::new(0);

/// The stdout and stderr logs of a container.
pub(crate) struct Logs {
    streams: [Log; 2],
    /// The write ends of both pipes, which the task inherits. The supervisor closes its copies once the task has
    /// started.
    task: [Descriptor; 2],
    /// [`BUFFER_BYTES`] for each stream.
    buffers: &'static mut [u8],
    /// The pipe over which the agent relays the client's acknowledgements. Only an attached container has it.
    acknowledgements: Option<Descriptor>,
}

struct Log {
    /// The read end of the stream's pipe, or `None` after end of file.
    pipe: Option<Descriptor>,
    /// The part of the buffer that was read and not yet written.
    pending: Range<usize>,
    directory: Descriptor,
    name: &'static CStr,
    /// The current log file, or `None` if it could not be created.
    file: Option<Descriptor>,
    size: u64,
    /// The offset in the whole stream at which the current file starts.
    start: u64,
    /// The file is due for rotation.
    is_full: bool,
    limits: Limits,
    reader: Option<Reader>,
    /// The number of lost bytes that have not yet been reported by a notice in the log file.
    unreported_loss: u64,
    times: TimeIndexFile,
}

/// The client that streams an attached container's output.
#[derive(Clone, Copy)]
struct Reader {
    acknowledged: u64,
    lease_end: Instant,
}

#[derive(Clone, Copy)]
struct Limits {
    bytes: u64,
    files: u32,
    uid: u32,
    gid: u32,
}

impl Logs {
    /// Creates the pipes and files. Returns `None` if the plan has no log directory.
    pub(crate) fn open(plan: &Plan<'_>) -> Result<Option<Self>, Errno> {
        if plan.logs().is_empty() {
            return Ok(None);
        }
        let directory = syscalls::open(plan.logs(), libc::O_DIRECTORY | libc::O_NOFOLLOW, 0)?;
        let limits = Limits {
            bytes: plan.log_bytes.max(1),
            files: plan.log_files.max(1),
            uid: plan.log_owner.0,
            gid: plan.log_owner.1,
        };
        let [output, errors] = [syscalls::pipe()?, syscalls::pipe()?];
        for (read_end, write_end) in [output, errors] {
            syscalls::set_nonblocking(read_end)?;
            // Lets the task reopen `/dev/stdout`.
            syscalls::change_owner(write_end, limits.uid, limits.gid)?;
        }
        let log = |pipe, (name, index_name)| -> Result<Log, Errno> {
            let mut log = Log {
                pipe: Some(pipe),
                pending: 0..0,
                directory,
                name,
                file: None,
                size: 0,
                start: 0,
                is_full: false,
                limits,
                reader: plan.attached.then(|| Reader {
                    acknowledged: 0,
                    lease_end: Instant::now() + Acknowledgement::LEASE,
                }),
                unreported_loss: 0,
                times: TimeIndexFile::new(directory, index_name, plan.log_owner),
            };
            match log.create(false) {
                // A fetched artifact has the same name.
                Err(libc::EEXIST) => log.rotate()?,
                created => drop(created?),
            }
            Ok(log)
        };
        Ok(Some(Logs {
            streams: [log(output.0, NAMES[0])?, log(errors.0, NAMES[1])?],
            task: [output.1, errors.1],
            buffers: syscalls::allocate_buffer(2 * BUFFER_BYTES)?,
            acknowledgements: plan.attached.then(acknowledgement_pipe).transpose()?,
        }))
    }

    /// Returns the write ends for standard output and standard error.
    pub(crate) fn write_ends(&self) -> [Descriptor; 2] {
        self.task
    }

    /// Closes the supervisor's copies of the write ends.
    pub(crate) fn close_write_ends(&self) {
        self.task.iter().for_each(|end| syscalls::close(*end));
    }

    /// The descriptors to poll. The pipe of a blocked stream is not among them.
    pub(crate) fn pipes(&self) -> [Option<Descriptor>; 3] {
        let [output, errors] = self
            .streams
            .each_ref()
            .map(|log| log.pipe.filter(|_| !log.is_blocked()));
        [output, errors, self.acknowledgements]
    }

    /// Milliseconds until the lease of a blocked stream expires.
    pub(crate) fn timeout(&self) -> Option<libc::c_int> {
        let blocked = self.streams.iter().filter(|log| log.is_blocked());
        let lease_end = blocked.filter_map(|log| Some(log.reader?.lease_end)).min()?;
        let remaining = lease_end.saturating_duration_since(Instant::now());
        Some(libc::c_int::try_from(remaining.as_millis() + 1).unwrap_or(libc::c_int::MAX))
    }

    /// Stores a bounded amount of the available output.
    pub(crate) fn copy_output(&mut self) {
        self.read_acknowledgements();
        for (log, buffer) in self.streams.iter_mut().zip(self.buffers.chunks_mut(BUFFER_BYTES)) {
            log.copy_output(buffer, true);
        }
    }

    /// Stores the rest, after all processes have ended. It does not wait for a reader, so a file may exceed its limit by the contents of
    /// the buffer and the pipe.
    pub(crate) fn finish(&mut self) {
        self.read_acknowledgements();
        for (log, buffer) in self.streams.iter_mut().zip(self.buffers.chunks_mut(BUFFER_BYTES)) {
            while log.copy_output(buffer, false) {}
            log.times.flush(log.kept_from());
        }
    }

    /// Returns the bytes stored from both streams, if an attached reader can compare them with what it received.
    pub(crate) fn stored_bytes(&self) -> Option<u64> {
        self.acknowledgements.map(|_| self.streams.iter().map(Log::end).sum())
    }

    fn read_acknowledgements(&mut self) {
        let Some(pipe) = self.acknowledgements else { return };
        let mut message = [0; Acknowledgement::BYTES];
        while syscalls::read(pipe, &mut message) == Ok(Acknowledgement::BYTES) {
            let acknowledgement = Acknowledgement::from_bytes(message);
            if let Some(reader) = &mut self.streams[usize::from(acknowledgement.is_stderr)].reader {
                reader.acknowledged = reader.acknowledged.max(acknowledgement.offset);
                reader.lease_end = Instant::now() + Duration::from_millis(acknowledgement.lease_millis.into());
            }
        }
    }
}

pub(crate) fn count_lost(bytes: usize) {
    LOST_BYTES.fetch_add(bytes as u64, Relaxed);
}

/// The bytes of output that could not be stored, if any.
pub(crate) fn lost_bytes() -> Option<u64> {
    Some(LOST_BYTES.load(Relaxed)).filter(|bytes| *bytes > 0)
}

/// Returns the read end, and moves the write end to the descriptor number that agents expect.
fn acknowledgement_pipe() -> Result<Descriptor, Errno> {
    let (read_end, write_end) = syscalls::pipe()?;
    syscalls::set_nonblocking(read_end)?;
    syscalls::set_nonblocking(write_end)?;
    syscalls::move_descriptor(write_end, Descriptor(Acknowledgement::DESCRIPTOR))?;
    Ok(read_end)
}

impl Log {
    fn end(&self) -> u64 {
        self.start + self.size
    }

    /// A lower bound for the offset of the oldest byte in the rotated files.
    fn kept_from(&self) -> u64 {
        let kept = self.limits.bytes.saturating_mul(self.limits.files.into());
        self.start.saturating_sub(kept)
    }

    fn is_blocked(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The reader, while its lease is valid.
    fn reader(&self) -> Option<Reader> {
        self.reader.filter(|reader| Instant::now() < reader.lease_end)
    }

    /// Returns true if the output before an offset may be removed.
    fn may_remove(&self, before: u64) -> bool {
        self.reader().is_none_or(|reader| reader.acknowledged >= before)
    }

    /// Copies a bounded amount from the pipe to the file. Returns true if more may be available.
    fn copy_output(&mut self, buffer: &mut [u8], may_block: bool) -> bool {
        self.flush(buffer, may_block);
        for _ in 0..READS_MAX {
            let Some(pipe) = self.pipe.filter(|_| !self.is_blocked()) else {
                return false;
            };
            match syscalls::read(pipe, buffer) {
                Ok(0) => {
                    syscalls::close(pipe);
                    self.pipe = None;
                }
                Ok(length) => {
                    self.pending = 0..length;
                    self.flush(buffer, may_block);
                }
                Err(libc::EINTR) => {}
                Err(_) => return false,
            }
        }
        true
    }

    /// Writes the pending bytes, except those that must wait for the reader.
    fn flush(&mut self, buffer: &[u8], may_block: bool) {
        loop {
            let oldest_kept = if self.limits.files == 1 { self.end() } else { self.start };
            if self.is_full && self.may_remove(oldest_kept) {
                let _ = self.rotate();
            }
            let bytes = &buffer[self.pending.clone()];
            if bytes.is_empty() || self.is_full && may_block {
                return;
            }
            let (length, is_full) = if self.is_full {
                (bytes.len(), true)
            } else {
                self.split_point(bytes)
            };
            self.times.record(self.end(), self.kept_from());
            self.report_loss();
            let written = self.write(&bytes[..length]);
            if written < length {
                // The reader frees space as it catches up.
                if may_block && !self.may_remove(self.end()) {
                    self.pending.start += written;
                    return;
                }
                self.unreported_loss += (length - written) as u64;
                count_lost(length - written);
            }
            self.pending.start += length;
            self.is_full |= is_full;
        }
    }

    /// Returns how many bytes go into the current file, and whether it is full afterwards.
    fn split_point(&self, bytes: &[u8]) -> (usize, bool) {
        let (limit, length) = (self.limits.bytes, bytes.len() as u64);
        let soft_limit = limit - MARGIN_BYTES.min(limit / 2);
        if self.size + length <= soft_limit {
            return (bytes.len(), false);
        }
        let end = limit.saturating_sub(self.size).min(length) as usize;
        let from = (soft_limit.saturating_sub(self.size) as usize)
            .min(end)
            .saturating_sub(1);
        match bytes[from..end].iter().position(|byte| *byte == b'\n') {
            Some(index) => (from + index + 1, true),
            // No line end in range. A line that reaches the limit is split.
            None => (end, end < bytes.len() || self.size + end as u64 >= limit),
        }
    }

    /// Marks a loss in a log. Attached output is data, so nothing is added to it.
    fn report_loss(&mut self) {
        if self.unreported_loss == 0 || self.reader.is_some() {
            return;
        }
        let mut text = Text::<128>::default();
        text.push(b"\n[")
            .number(self.unreported_loss)
            .push(b" bytes of output were lost: no space was left]\n");
        if self.write(text.as_bytes()) == text.as_bytes().len() {
            self.unreported_loss = 0;
        }
    }

    /// Returns how much was written.
    fn write(&mut self, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            let file = self.file.map_or_else(|| self.create(true), Ok);
            match file.and_then(|file| syscalls::write_some(file, &bytes[written..])) {
                Ok(count) => {
                    written += count;
                    self.size += count as u64;
                }
                Err(libc::EINTR) => {}
                Err(libc::ENOSPC | libc::EDQUOT) if self.free_space() => {}
                Err(_) => break,
            }
        }
        written
    }

    /// Removes the oldest file, or else rotates a current file that the reader has acknowledged. False if neither is possible.
    fn free_space(&mut self) -> bool {
        let remove = |number| syscalls::unlink(self.directory, self.rotated_name(number).name()).is_ok();
        if self.may_remove(self.start) && (1..self.limits.files).rev().any(remove) {
            return true;
        }
        let is_acknowledged = self.size > 0 && self.reader().is_some_and(|reader| reader.acknowledged >= self.end());
        if is_acknowledged {
            let _ = self.rotate();
        }
        is_acknowledged
    }

    /// Shifts the numbered files by one, dropping the oldest, and creates a new current file.
    fn rotate(&mut self) -> Result<(), Errno> {
        if let Some(file) = self.file.take() {
            syscalls::close(file);
        }
        self.start += self.size;
        self.size = 0;
        self.is_full = false;
        for number in (0..self.limits.files.saturating_sub(1)).rev() {
            let renamed = syscalls::rename(
                self.directory,
                self.rotated_name(number).name(),
                self.rotated_name(number + 1).name(),
            );
            if number == 0 && !matches!(renamed, Ok(()) | Err(libc::ENOENT)) {
                // The task put something in the way. Delete the file, so that it cannot grow without limit.
                let _ = syscalls::unlink(self.directory, self.name);
            }
        }
        self.create(true).map(drop)
    }

    /// Creates the current file. A later file gets its name only after its start offset is set, or a reader would
    /// mistake it for a truncated first file.
    fn create(&mut self, may_replace: bool) -> Result<Descriptor, Errno> {
        let name = if self.start == 0 { self.name } else { TEMPORARY_NAME };
        let flags = libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_EXCL | libc::O_NOFOLLOW;
        let open = || syscalls::open_at(self.directory, name, flags, 0o640);
        let file = match open() {
            Err(libc::EEXIST) if may_replace => {
                syscalls::unlink(self.directory, name)?;
                open()
            }
            result => result,
        }?;
        self.publish(file).inspect_err(|_| syscalls::close(file))?;
        self.file = Some(file);
        Ok(file)
    }

    fn publish(&mut self, file: Descriptor) -> Result<(), Errno> {
        syscalls::change_owner(file, self.limits.uid, self.limits.gid)?;
        if self.start == 0 {
            return Ok(());
        }
        let mut text = Text::<20>::default();
        text.number(self.start);
        if syscalls::set_attribute(file, LOG_START_ATTRIBUTE, text.as_bytes()).is_err() {
            // Without the offset a reader cannot find this file, and the task would block forever.
            self.reader = None;
        }
        syscalls::rename(self.directory, TEMPORARY_NAME, self.name)
    }

    fn rotated_name(&self, number: u32) -> RotatedName {
        let mut text = Text::default();
        text.push(self.name.to_bytes());
        if number > 0 {
            text.push(b".").number(number.into());
        }
        text.push(b"\0");
        RotatedName(text)
    }
}

/// A name such as `stdout.3`.
struct RotatedName(Text<32>);

impl RotatedName {
    fn name(&self) -> &CStr {
        CStr::from_bytes_with_nul(self.0.as_bytes()).unwrap_or(c"")
    }
}
