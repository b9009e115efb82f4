//! The `.tar.gz` archive of a directory, for `--upload`.
//!
//! The archive has no timestamps or owners, and only the modes 644 and 755. So the same contents give the same
//! checksum, and schedulers and agents can reuse their copies.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _};
use std::path::{Component, Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use proffer_files::platform::mode;
use proffer_units::format_bytes;
use ring::digest::{Context, SHA256};
use tar::{EntryType, Header};

use crate::exit::Failure;
use crate::platform::TemporaryFile;

/// The limit on the sum of the files' sizes. It leaves room for headers within [`proffer_sdk::upload::BYTES_MAX`].
const BYTES_MAX: u64 = 250 << 20;
const ENTRIES_MAX: usize = 100_000;

/// The names that the agent uses at the top of a sandbox.
const RESERVED: [&str; 5] = ["stdout", "stderr", "fetch.log", ".tmp", ".fetched"];

/// A temporary `.tar.gz` file.
#[derive(Debug)]
pub(crate) struct Archive {
    temporary: TemporaryFile,
    /// `sha256:HEX`.
    pub(crate) checksum: String,
}

impl Archive {
    /// Archives the contents of a directory. Symlinks are not followed.
    pub(crate) fn create(directory: &Path) -> Result<Self, Failure> {
        let failed = |error| Failure::failed(format!("cannot upload {}: {error}", directory.display()));
        Self::write(directory, &list(directory).map_err(failed)?).map_err(failed)
    }

    /// Returns a path at which this process can open the archive.
    pub(crate) fn path(&self) -> PathBuf {
        self.temporary.path.clone()
    }

    fn write(directory: &Path, entries: &[(PathBuf, Metadata)]) -> io::Result<Self> {
        let temporary = TemporaryFile::new()?;
        let mut file = &temporary.file;
        let mut builder = tar::Builder::new(GzEncoder::new(file, Compression::new(2)));
        // An agent rejects an archive without entries.
        builder.append_data(&mut header(EntryType::Directory, 0o755, 0), ".", io::empty())?;
        for (name, metadata) in entries {
            append(&mut builder, directory, name, metadata).map_err(|error| error_with_path(name, error))?;
        }
        builder.into_inner()?.finish()?;
        file.rewind()?;
        let checksum = checksum(file)?;
        Ok(Self { temporary, checksum })
    }
}

fn checksum(mut file: &File) -> io::Result<String> {
    let (mut digest, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    while let length @ 1.. = file.read(&mut buffer)? {
        digest.update(&buffer[..length]);
    }
    Ok(format!("sha256:{}", proffer_units::hex(digest.finish().as_ref())))
}

/// Returns the sorted entries below a directory. It checks the limits before any file is read.
fn list(root: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(root.join(&directory)).map_err(|error| error_with_path(&directory, error))? {
            let name = directory.join(entry?.file_name());
            let metadata = checked_metadata(root, &name).map_err(|error| error_with_path(&name, error))?;
            pending.extend(metadata.is_dir().then(|| name.clone()));
            bytes += if metadata.is_file() { metadata.len() } else { 0 };
            entries.push((name, metadata));
            if bytes > BYTES_MAX || entries.len() > ENTRIES_MAX {
                return Err(io::Error::other(format!(
                    "the directory has more than {} or {ENTRIES_MAX} entries; use an image, a host volume or --fetch \
                     for large data",
                    format_bytes(BYTES_MAX)
                )));
            }
        }
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(entries)
}

/// Rejects the entries that the agent would not extract.
fn checked_metadata(root: &Path, name: &Path) -> io::Result<Metadata> {
    let metadata = root.join(name).symlink_metadata()?;
    let problem = if RESERVED.iter().any(|reserved| name == Path::new(reserved)) {
        "the agent reserves this name"
    } else if metadata.is_symlink() && escapes(name, &root.join(name).read_link()?) {
        "the symlink is absolute or points outside the directory"
    } else if !(metadata.is_file() || metadata.is_dir() || metadata.is_symlink()) {
        "sockets, pipes and devices are not supported"
    } else {
        return Ok(metadata);
    };
    Err(io::Error::other(problem))
}

fn escapes(link: &Path, target: &Path) -> bool {
    let step = |depth: usize, component| match component {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    let depth = link.components().count() - 1;
    target.components().try_fold(depth, step).is_none()
}

fn append(builder: &mut tar::Builder<impl io::Write>, root: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_dir() {
        return builder.append_data(&mut header(EntryType::Directory, 0o755, 0), name, io::empty());
    }
    if metadata.is_symlink() {
        return builder.append_link(
            &mut header(EntryType::Symlink, 0o777, 0),
            name,
            root.join(name).read_link()?,
        );
    }
    // Windows has no modes, so any file from there may be a script.
    let is_executable = mode(metadata).map_or(true, |mode| mode & 0o100 != 0);
    let mode = if is_executable { 0o755 } else { 0o644 };
    let mut content = File::open(root.join(name))?.take(metadata.len());
    builder.append_data(
        &mut header(EntryType::Regular, mode, metadata.len()),
        name,
        &mut content,
    )?;
    match content.limit() == 0 && content.into_inner().metadata()?.len() == metadata.len() {
        true => Ok(()),
        false => Err(io::Error::other("the file changed size while it was read")),
    }
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

fn error_with_path(name: &Path, error: io::Error) -> io::Error {
    match name.as_os_str().is_empty() {
        true => error,
        false => io::Error::other(format!("{name:?}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn create(fill: impl FnOnce(&Path) -> io::Result<()>) -> Result<String, String> {
        let directory = tempfile::tempdir().unwrap();
        fill(directory.path()).unwrap();
        let archive = Archive::create(directory.path());
        archive
            .map(|archive| archive.checksum)
            .map_err(|failure| failure.message)
    }

    #[test]
    fn the_checksum_depends_only_on_the_contents() {
        let with = |names: [&str; 2], content: &str| {
            create(|root| names.iter().try_for_each(|name| fs::write(root.join(name), content))).unwrap()
        };
        assert_eq!(with(["a", "b"], "x"), with(["b", "a"], "x"));
        assert_ne!(with(["a", "b"], "x"), with(["a", "b"], "y"));
    }

    #[test]
    fn an_entry_that_cannot_be_sent_is_named() {
        let socket = |root: &Path| std::os::unix::net::UnixListener::bind(root.join("socket")).map(drop);
        for (result, expected) in [
            (create(|root| symlink("../x", root.join("up"))), "\"up\": the symlink"),
            (create(|root| symlink("/x", root.join("root"))), "\"root\": the symlink"),
            (create(|root| fs::write(root.join("stdout"), "")), "reserves"),
            (create(socket), "\"socket\": sockets, pipes and devices"),
            (
                create(|root| File::create(root.join("big"))?.set_len(1 << 40)),
                "more than 250 MiB",
            ),
        ] {
            assert!(
                result.as_ref().is_err_and(|error| error.contains(expected)),
                "{result:?}"
            );
        }
    }
}
