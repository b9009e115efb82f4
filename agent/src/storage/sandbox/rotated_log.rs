//! Reading of a task's rotated log files (`stdout.2`, `stdout.1`, `stdout`) as one stream.
//!
//! Offsets count from the first byte that the task wrote. Each file stores the offset of its first byte in an extended
//! attribute, so rotation never changes the offset of any data. Output that rotation has removed reads as zeros, like a
//! hole in a sparse file.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proffer_shim::plan::LOG_START_ATTRIBUTE;

use super::files::{FileChunk, read_at};

/// The rotated streams.
pub(super) const NAMES: [&str; 2] = ["stdout", "stderr"];
/// The maximum number of files to open.
const FILES_MAX: u32 = 1000;

/// The maximum number of times that the files are listed again because they were rotated during the listing.
const SCANS_MAX: u32 = 32;

struct LogFile {
    file: File,
    /// Its device and inode number.
    identity: Option<(u64, u64)>,
    start: u64,
    bytes: u64,
}

impl LogFile {
    fn end(&self) -> u64 {
        self.start.saturating_add(self.bytes)
    }
}

/// Reads up to `length` bytes. `open` opens a file of the sandbox.
pub(super) fn read<E>(
    name: &str,
    offset: u64,
    length: u64,
    open: impl Fn(&Path) -> Result<File, E>,
) -> Result<FileChunk, E> {
    let oldest_offset = if length == 0 { u64::MAX } else { offset };
    let parts = open_files(name, oldest_offset, &open)?;
    let size = parts[0].end();
    // Finds the file that contains the offset, or else the first later one: the task may have truncated or removed a
    // file in the middle.
    let next = parts.iter().rev().find(|part| offset < part.end()).unwrap_or(&parts[0]);
    let requested = length.min(size.saturating_sub(offset));
    if requested > 0 && offset < next.start {
        let hole = requested.min(next.start - offset);
        return Ok(FileChunk {
            size,
            kept_from: Some(next.start),
            data: vec![0; usize::try_from(hole).unwrap_or(0)],
        });
    }
    let mut data = Vec::new();
    for part in parts.iter().rev() {
        let at = offset + data.len() as u64;
        if at >= part.start && at < part.end() {
            let take = (requested - data.len() as u64).min(part.end() - at);
            // A read error only shortens the result.
            let _ = read_at(&part.file, at - part.start, take, &mut data);
        }
    }
    Ok(FileChunk {
        size,
        kept_from: None,
        data,
    })
}

/// Opens the files, newest first, until one reaches back to the offset. The result is never empty.
///
/// A rotation can happen at any time:
/// 1. `stdout.1` is renamed to `stdout.2`, and `stdout` to `stdout.1`. In between, one name is missing, possibly
///    `stdout`.
/// 2. A new `stdout` is created. The scan may then have seen a file twice or missed one, so it is repeated.
fn open_files<E>(name: &str, oldest_offset: u64, open: &impl Fn(&Path) -> Result<File, E>) -> Result<Vec<LogFile>, E> {
    let open_numbered = |number: u32| match number {
        0 => open(Path::new(name)),
        _ => open(Path::new(&format!("{name}.{number}"))),
    };
    let mut scans = 0;
    loop {
        let first = open_numbered(0).map(log_file);
        let identity = first.as_ref().ok().and_then(|part| part.identity);
        let mut missing = u32::from(first.is_err());
        let (mut parts, open_error) = match first {
            Ok(part) => (vec![part], None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let covers_offset = |parts: &[LogFile]| {
            let oldest = parts.last();
            oldest.is_some_and(|oldest| oldest.start <= oldest_offset || oldest.start == 0)
        };
        for number in 1..FILES_MAX {
            if covers_offset(&parts) || missing > 1 {
                break;
            }
            let Ok(file) = open_numbered(number) else {
                missing += 1;
                continue;
            };
            missing = 0;
            let older = log_file(file);
            if parts.last().is_none_or(|newer| older.start < newer.start) {
                parts.push(older);
            }
        }
        scans += 1;
        let is_stable = parts.len() == 1 && covers_offset(&parts)
            || open_numbered(0).ok().and_then(|file| log_file(file).identity) == identity;
        match open_error {
            _ if !is_stable && scans < SCANS_MAX => {}
            Some(error) if parts.is_empty() => return Err(error),
            _ => return Ok(parts),
        }
    }
}

fn log_file(file: File) -> LogFile {
    let mut text = [0; 20];
    let length = rustix::fs::fgetxattr(&file, LOG_START_ATTRIBUTE, &mut text).unwrap_or(0);
    let start = text
        .get(..length)
        .and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    let metadata = file.metadata().ok();
    LogFile {
        start: start.unwrap_or(0),
        bytes: metadata.as_ref().map_or(0, |metadata| metadata.len()),
        identity: metadata.map(|metadata| (metadata.dev(), metadata.ino())),
        file,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three files: bytes 0 to 9 were removed.
    fn sandbox() -> Option<tempfile::TempDir> {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        for (name, start, text) in [
            ("stdout.2", "10", "abcde"),
            ("stdout.1", "15", "fghij"),
            ("stdout", "20", "klm"),
        ] {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            let file = File::open(&path).unwrap();
            let flags = rustix::fs::XattrFlags::empty();
            if rustix::fs::fsetxattr(&file, LOG_START_ATTRIBUTE, start.as_bytes(), flags).is_err() {
                proffer_skip::skip!("/var/tmp takes no extended attributes");
                return None;
            }
        }
        Some(directory)
    }

    #[test]
    fn what_is_divided_is_read_as_one() {
        let Some(directory) = sandbox() else { return };
        let open = |name: &Path| File::open(directory.path().join(name));
        let read = |offset, length| {
            let read = read("stdout", offset, length, open).unwrap();
            assert_eq!(read.kept_from, (offset < 10 && length > 0).then_some(10));
            (read.size, read.data)
        };
        assert_eq!(read(0, 0), (23, vec![]));
        assert_eq!(read(0, 100), (23, vec![0; 10]), "what was removed");
        assert_eq!(read(10, 100), (23, b"abcdefghijklm".to_vec()));
        assert_eq!(read(13, 4), (23, b"defg".to_vec()));
        assert_eq!(read(21, 1), (23, b"l".to_vec()));
        assert_eq!(read(23, 9), (23, vec![]));
        assert_eq!(read(u64::MAX, u64::MAX), (23, vec![]));
        // Between two renames, each of which leaves one name missing.
        for (from, to) in [
            ("stdout.2", "stdout.3"),
            ("stdout.1", "stdout.2"),
            ("stdout", "stdout.1"),
        ] {
            std::fs::rename(directory.path().join(from), directory.path().join(to)).unwrap();
            assert_eq!(read(10, 100), (23, b"abcdefghijklm".to_vec()), "without {from}");
        }
        for (from, to) in [
            ("stdout.1", "stdout"),
            ("stdout.2", "stdout.1"),
            ("stdout.3", "stdout.2"),
        ] {
            std::fs::rename(directory.path().join(from), directory.path().join(to)).unwrap();
        }
        // Now the oldest is removed and the rest are renamed.
        for (from, to) in [("stdout.1", "stdout.2"), ("stdout", "stdout.1")] {
            std::fs::rename(directory.path().join(from), directory.path().join(to)).unwrap();
        }
        std::fs::write(directory.path().join("stdout"), "").unwrap();
        let file = File::open(directory.path().join("stdout")).unwrap();
        rustix::fs::fsetxattr(&file, LOG_START_ATTRIBUTE, b"23", rustix::fs::XattrFlags::empty()).unwrap();
        assert_eq!(read(16, 100), (23, b"ghijklm".to_vec()));
        // A truncated file leaves a gap.
        std::fs::write(directory.path().join("stdout.2"), "fg").unwrap();
        assert_eq!(read(15, 100), (23, b"fg".to_vec()));
        assert_eq!(super::read("stdout", 17, 100, open).unwrap().kept_from, Some(20));
    }

    #[test]
    fn no_reader_loses_a_byte_while_files_are_begun() {
        let Some(directory) = sandbox() else { return };
        let path = |number: usize| match number {
            0 => directory.path().join("stdout"),
            _ => directory.path().join(format!("stdout.{number}")),
        };
        const FILES: u64 = 400;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for start in (23..).take(FILES as usize) {
                    for number in (0..6).rev() {
                        let _ = std::fs::rename(path(number), path(number + 1));
                    }
                    let made = directory.path().join("made");
                    std::fs::write(&made, [u8::try_from(start % 251).unwrap()]).unwrap();
                    let file = File::open(&made).unwrap();
                    let (text, flags) = (start.to_string(), rustix::fs::XattrFlags::empty());
                    rustix::fs::fsetxattr(&file, LOG_START_ATTRIBUTE, text.as_bytes(), flags).unwrap();
                    std::fs::rename(&made, path(0)).unwrap();
                }
            });
            let open = |name: &Path| File::open(directory.path().join(name));
            let (mut size, mut done) = (0, false);
            while !done {
                done = writer.is_finished();
                let end = || read("stdout", 0, 0, open).unwrap().size;
                let now = end();
                assert!(now >= size, "the end moved back from {size} to {now}");
                size = now;
                for offset in (23..size).rev().take(3) {
                    let read = read("stdout", offset, 1, open).unwrap();
                    match read.kept_from {
                        None => assert_eq!(read.data, [u8::try_from(offset % 251).unwrap()], "{offset} of {size}"),
                        // Six are always kept.
                        Some(kept) => assert!(kept > offset && kept + 6 <= end(), "{kept} after {offset} of {size}"),
                    }
                }
            }
            assert_eq!(size, 23 + FILES);
        });
    }
}
