//! Entry points for the targets in `tests/fuzz`.

use std::fs::File;
use std::io;
use std::path::Path;

use super::artifact::Format;
use super::unpack::{Budget, unpack};
use crate::spec::User;
use crate::storage::confined_path::ConfinedDirectory;

/// Extracts a zip or tar archive into a directory, as the fetcher does.
pub fn extract(archive: &mut File, is_zip: bool, directory: &Path, user: &User, bytes_max: u64) -> io::Result<()> {
    let format = if is_zip { Format::Zip } else { Format::Tar };
    let destination = ConfinedDirectory::open(directory, user)?;
    let mut budget = Budget::new(bytes_max, &|| true);
    unpack(archive, format, Path::new(""), &destination, &mut budget)
}
