//! The search for persistent volumes in the work directory, whatever the journal lists.

use std::io;
use std::path::{Path, PathBuf};

use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::record::Volume;
use crate::storage::disk::{du, volume_image};
use crate::storage::volume_catalog::Catalog;

/// Returns the volumes in the catalog or on the disk that are not among `journaled`.
///
/// A directory without a record has no known size. It gets twice its usage.
pub(super) fn find(layout: &Layout, catalog: &Catalog, journaled: &[&Volume]) -> io::Result<Vec<Volume>> {
    let is_new = |found: &[Volume], volume: &Volume| {
        let mut known = found.iter().chain(journaled.iter().copied());
        !known.any(|other| other.is_same_data(volume))
    };
    let mut found: Vec<Volume> = catalog
        .volumes()
        .filter(|volume| is_new(&[], volume))
        .cloned()
        .collect();
    let images = list(&layout.volume_images())?.into_iter();
    let images = images.filter(|path| path.extension().is_some_and(|extension| extension == "ext4"));
    for path in images.chain(list(&layout.volumes())?) {
        let is_image = path.is_file();
        let name = if is_image {
            path.with_extension("")
        } else {
            path.clone()
        };
        let Some(volume) = Layout::parse_volume(&name).filter(|volume| is_new(&found, volume)) else {
            continue;
        };
        let bytes = match is_image {
            true => volume_image::limit_of_image(path.metadata()?.len()),
            false if std::fs::read_dir(&path)?.next().is_none() => continue,
            false => (du::measure(&path)? * 2).max(1).next_multiple_of(1 << 20),
        };
        found.push(Volume {
            bytes,
            was_created: true,
            ..volume
        });
    }
    Ok(found)
}

/// Lists the entries three levels below `root`, which is where volumes and their images are.
pub(super) fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut level = vec![root.to_owned()];
    for _ in 0..3 {
        let mut next = Vec::new();
        for directory in level.iter().filter(|path| path.is_dir()) {
            for entry in std::fs::read_dir(directory)? {
                next.push(entry?.path());
            }
        }
        level = next;
    }
    Ok(level)
}
