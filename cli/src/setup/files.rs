//! Generated files, and the detection of edits.
//!
//! The first line of a generated file is a comment with the checksum of the other lines.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_files::modes;
use proffer_identity::sha256;

use crate::exit::Failure;

pub(super) fn with_header(body: &str) -> String {
    let checksum = proffer_units::hex(&sha256(body.as_bytes())[..4]);
    format!("# Written by `proffer init` or `proffer join`, which keep your edits. Checksum: {checksum}\n{body}")
}

pub(super) fn is_generated(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(_, body)| with_header(body) == text)
}

/// Reads a file that may be missing.
pub(super) fn read(path: impl AsRef<Path>) -> Result<Option<String>, Failure> {
    let path = path.as_ref();
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::failed(format!("failed to read {}: {error}", path.display()))),
    }
}

/// Writes a private file that belongs to the owner of its directory. A new directory belongs to root, until systemd
/// gives it to the user of the unit.
pub(super) fn write_secret(path: impl AsRef<Path>, text: &str) -> io::Result<()> {
    let path = path.as_ref();
    let directory = path.parent().unwrap_or(path);
    modes::create_directory(directory, modes::PRIVATE_DIRECTORY)?;
    let owner = directory.metadata()?;

    // An interruption must not leave a file that its program cannot read.
    let staged = path.with_extension("staged");
    write_private(&staged, text)?;
    lchown(&staged, Some(owner.uid()), Some(owner.gid()))?;
    fs::rename(&staged, path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_edit_is_detected() {
        let text = with_header("a = 1\n");
        assert!(is_generated(&text));
        for edited in [
            text.replace("a = 1", "a = 2"),
            format!("{text}# mine\n"),
            format!("b = 1\n{text}"),
            String::new(),
        ] {
            assert!(!is_generated(&edited), "{edited}");
        }
    }
}
