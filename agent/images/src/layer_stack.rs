//! Path lookup in a stack of layers with overlayfs semantics, without mounting it.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

/// The extended attribute of an opaque directory, which hides the lower layers.
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";
/// The kernel's limit on symbolic links in one lookup.
const LINKS_MAX: usize = 40;

/// Layer directories, uppermost first.
#[derive(Debug, Clone, Default)]
pub(crate) struct LayerStack(pub(crate) Vec<PathBuf>);

/// An entry of the merged view.
#[derive(Debug)]
pub(crate) struct MergedEntry {
    /// The path in the uppermost layer that has the entry.
    pub(crate) path: PathBuf,
    pub(crate) metadata: Metadata,
    /// For a directory, its path in each layer that contributes entries to it. Empty for other file types.
    merged: Vec<PathBuf>,
}

/// The result of resolving a path as far as it exists.
#[derive(Debug)]
pub(crate) struct Resolution {
    /// The entry, if the whole path exists.
    pub(crate) entry: Option<MergedEntry>,
    /// The existing directories after following links, each with its path in the uppermost layer.
    pub(crate) directories: Vec<(OsString, PathBuf)>,
    /// The remaining components, which do not exist.
    pub(crate) missing: Vec<OsString>,
    /// True if an intermediate component is not a directory.
    pub(crate) has_non_directory_parent: bool,
}

impl LayerStack {
    /// Looks up a path. A final symbolic link is followed only with `follow`.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> io::Result<Option<MergedEntry>> {
        Ok(self.walk(path, follow)?.entry)
    }

    /// Like [`find`](Self::find), but also returns the intermediate directories.
    pub(crate) fn walk(&self, path: &Path, follow: bool) -> io::Result<Resolution> {
        // The directories entered so far: the name of each, and its path in every layer that contributes to it.
        let mut ancestors: Vec<(OsString, Vec<PathBuf>)> = Vec::new();
        let mut parts = components_of(path);
        let (mut links, mut last, mut has_non_directory_parent) = (0, None, false);
        while let Some(part) = parts.pop_front() {
            if part == ".." {
                ancestors.pop();
                last = None;
                continue;
            }
            let parent = ancestors.last().map_or(&self.0, |(_, merged)| merged);
            let Some(entry) = lookup(parent, &part)? else {
                parts.push_front(part);
                break;
            };
            if entry.metadata.is_symlink() && (follow || !parts.is_empty()) {
                links += 1;
                if links > LINKS_MAX {
                    return Err(io::Error::other("too many levels of symbolic links"));
                }
                let target = fs::read_link(&entry.path)?;
                if target.is_absolute() {
                    ancestors.clear();
                }
                last = None;
                components_of(&target)
                    .into_iter()
                    .rev()
                    .for_each(|part| parts.push_front(part));
            } else if entry.metadata.is_dir() {
                ancestors.push((part, entry.merged.clone()));
                last = Some(entry);
            } else if parts.is_empty() {
                last = Some(entry);
            } else {
                has_non_directory_parent = true;
                parts.push_front(part);
                break;
            }
        }
        if parts.is_empty() && last.is_none() {
            // The root, or a path that ends in `..`.
            let merged = ancestors.last().map_or(&self.0, |(_, merged)| merged);
            if let Some(path) = merged.first() {
                last = Some(MergedEntry {
                    path: path.clone(),
                    metadata: fs::symlink_metadata(path)?,
                    merged: merged.clone(),
                });
            }
        }
        let uppermost = |(name, merged): (OsString, Vec<PathBuf>)| Some((name, merged.into_iter().next()?));
        Ok(Resolution {
            entry: last.filter(|_| parts.is_empty()),
            directories: ancestors.into_iter().filter_map(uppermost).collect(),
            missing: parts.into(),
            has_non_directory_parent,
        })
    }
}

fn components_of(path: &Path) -> VecDeque<OsString> {
    let part = |part: Component<'_>| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    };
    path.components().filter_map(part).collect()
}

/// Looks up one name in merged directories.
fn lookup(directories: &[PathBuf], name: &OsStr) -> io::Result<Option<MergedEntry>> {
    let mut found: Option<MergedEntry> = None;
    for directory in directories {
        let path = directory.join(name);
        let metadata = match fs::symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        // A non-directory or a whiteout stops the merge.
        if !metadata.is_dir() {
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            return Ok(found.or((!is_whiteout).then_some(MergedEntry {
                path,
                metadata,
                merged: Vec::new(),
            })));
        }
        let is_opaque = is_opaque(&path);
        let entry = found.get_or_insert_with(|| MergedEntry {
            path: path.clone(),
            metadata,
            merged: Vec::new(),
        });
        entry.merged.push(path);
        if is_opaque {
            break;
        }
    }
    Ok(found)
}

fn is_opaque(path: &Path) -> bool {
    let mut value = [0; 1];
    rustix::fs::lgetxattr(path, OPAQUE, &mut value[..]).is_ok_and(|_| value == *b"y")
}
