//! The writer of a stream's [time index](proffer_shim::time_index).
//!
//! The file is created at the stream's first output, so a silent task costs nothing. An entry is written before its
//! output, so a reader finds the time of every byte that it has read. A failure never affects the output itself.

use std::ffi::CStr;

use proffer_shim::time_index::{ENTRIES_MAX, Entry, RESOLUTION_MS, compact};

use crate::syscalls::{self, Descriptor, Errno};

const TEMPORARY_NAME: &CStr = c".times.tmp";

pub(crate) struct TimeIndexFile {
    directory: Descriptor,
    name: &'static CStr,
    /// The uid and gid of the task's user.
    owner: (u32, u32),
    file: Option<Descriptor>,
    entries: usize,
    /// The time of the newest entry.
    last_ms: Option<u64>,
    /// An entry that did not fit on the disk. The next one is merged into it.
    unwritten: Option<Entry>,
}

impl TimeIndexFile {
    pub(crate) fn new(directory: Descriptor, name: &'static CStr, owner: (u32, u32)) -> Self {
        TimeIndexFile {
            directory,
            name,
            owner,
            file: None,
            entries: 0,
            last_ms: None,
            unwritten: None,
        }
    }

    /// Records that the output at `offset` is written now. Output before `kept_from` no longer exists.
    pub(crate) fn record(&mut self, offset: u64, kept_from: u64) {
        let now = syscalls::unix_milliseconds();
        let is_covered = |last: u64| (last..last + RESOLUTION_MS).contains(&now);
        if self.last_ms.is_some_and(is_covered) {
            return;
        }
        self.last_ms = Some(now);
        let entry = Entry {
            offset,
            earliest_ms: now,
            latest_ms: now + RESOLUTION_MS,
        };
        self.unwritten = Some(self.unwritten.map_or(entry, |earlier| earlier.merge(entry)));
        self.flush(kept_from);
    }

    /// Writes the entry that is still unwritten, if there is space.
    pub(crate) fn flush(&mut self, kept_from: u64) {
        if let Some(entry) = self.unwritten
            && self.append(entry, kept_from).is_ok()
        {
            self.unwritten = None;
        }
    }

    fn append(&mut self, entry: Entry, kept_from: u64) -> Result<(), Errno> {
        let mut file = self.file.map_or_else(|| self.create(self.name), Ok)?;
        self.file = Some(file);
        if self.entries >= ENTRIES_MAX {
            file = self.replace_with_compacted(file, kept_from)?;
        }
        write_entry(file, &mut self.entries, entry)
    }

    fn replace_with_compacted(&mut self, full: Descriptor, kept_from: u64) -> Result<Descriptor, Errno> {
        let file = self.create(TEMPORARY_NAME)?;
        let mut entries = 0;
        let read = |position: usize| {
            let mut bytes = [0; Entry::BYTES];
            // If the task has truncated the file, zeros are read, and dropped as entries for removed output.
            syscalls::read_at(full, &mut bytes, position * Entry::BYTES).map(|_| Entry::from_bytes(bytes))
        };
        let replaced = compact(kept_from, read, |entry| write_entry(file, &mut entries, entry))
            .and_then(|()| syscalls::rename(self.directory, TEMPORARY_NAME, self.name));
        if let Err(errno) = replaced {
            syscalls::close(file);
            let _ = syscalls::unlink(self.directory, TEMPORARY_NAME);
            return Err(errno);
        }
        syscalls::close(full);
        (self.file, self.entries) = (Some(file), entries);
        Ok(file)
    }

    /// Creates a file, in place of anything that the task has put at its name.
    fn create(&self, name: &CStr) -> Result<Descriptor, Errno> {
        let flags = libc::O_RDWR | libc::O_CREAT | libc::O_EXCL | libc::O_NOFOLLOW;
        let open = || syscalls::open_at(self.directory, name, flags, 0o640);
        let file = match open() {
            Err(libc::EEXIST) => syscalls::unlink(self.directory, name).and_then(|()| open()),
            result => result,
        }?;
        syscalls::change_owner(file, self.owner.0, self.owner.1).inspect_err(|_| syscalls::close(file))?;
        Ok(file)
    }
}

/// Appends an entry. After a short write, the next call overwrites the fragment.
fn write_entry(file: Descriptor, entries: &mut usize, entry: Entry) -> Result<(), Errno> {
    if syscalls::write_at(file, &entry.to_bytes(), *entries * Entry::BYTES)? < Entry::BYTES {
        return Err(libc::ENOSPC);
    }
    *entries += 1;
    Ok(())
}
