//! What is seen through a stack of layers, as overlayfs shows it, without mounting it.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

/// The attribute of a directory that hides what lies below it.
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";
/// As the kernel.
const LINKS_MAX: usize = 40;

/// Directories of files, uppermost first.
#[derive(Debug, Clone, Default)]
pub(crate) struct LayerStack(pub(crate) Vec<PathBuf>);

/// Something that is seen.
#[derive(Debug)]
pub(crate) struct MergedEntry {
    /// Where it lies.
    pub(crate) path: PathBuf,
    pub(crate) metadata: Metadata,
    /// The directories that are merged; empty for anything else.
    merged: Vec<PathBuf>,
}

/// How far a path leads.
#[derive(Debug)]
pub(crate) struct Resolution {
    /// What is at its end.
    pub(crate) seen: Option<MergedEntry>,
    /// The directories on the way, each with its uppermost place, when links were followed.
    pub(crate) directories: Vec<(OsString, PathBuf)>,
    /// What is missing after them.
    pub(crate) missing: Vec<OsString>,
    /// Whether there is something that is no directory where one is needed.
    pub(crate) is_blocked: bool,
}

impl LayerStack {
    /// What is at a path; the last link of the way is followed if `follow`.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> io::Result<Option<MergedEntry>> {
        Ok(self.walk(path, follow)?.seen)
    }

    /// The same, with the way there.
    pub(crate) fn walk(&self, path: &Path, follow: bool) -> io::Result<Resolution> {
        // The merged directories of each step.
        let mut way: Vec<(OsString, Vec<PathBuf>)> = Vec::new();
        let mut parts = normal(path);
        let (mut links, mut last, mut is_blocked) = (0, None, false);
        while let Some(part) = parts.pop_front() {
            if part == ".." {
                way.pop();
                last = None;
                continue;
            }
            let above = way.last().map_or(&self.0, |(_, merged)| merged);
            let Some(seen) = lookup(above, &part)? else {
                parts.push_front(part);
                break;
            };
            if seen.metadata.is_symlink() && (follow || !parts.is_empty()) {
                links += 1;
                if links > LINKS_MAX {
                    return Err(io::Error::other("too many levels of symbolic links"));
                }
                let target = fs::read_link(&seen.path)?;
                if target.is_absolute() {
                    way.clear();
                }
                last = None;
                normal(&target)
                    .into_iter()
                    .rev()
                    .for_each(|part| parts.push_front(part));
            } else if seen.metadata.is_dir() {
                way.push((part, seen.merged.clone()));
                last = Some(seen);
            } else if parts.is_empty() {
                last = Some(seen);
            } else {
                is_blocked = true;
                parts.push_front(part);
                break;
            }
        }
        if parts.is_empty() && last.is_none() {
            // The root, or a way that ends in `..`.
            let merged = way.last().map_or(&self.0, |(_, merged)| merged);
            if let Some(path) = merged.first() {
                last = Some(MergedEntry {
                    path: path.clone(),
                    metadata: fs::symlink_metadata(path)?,
                    merged: merged.clone(),
                });
            }
        }
        let upper = |(name, merged): (OsString, Vec<PathBuf>)| Some((name, merged.into_iter().next()?));
        Ok(Resolution {
            seen: last.filter(|_| parts.is_empty()),
            directories: way.into_iter().filter_map(upper).collect(),
            missing: parts.into(),
            is_blocked,
        })
    }
}

fn normal(path: &Path) -> VecDeque<OsString> {
    let part = |part: Component<'_>| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    };
    path.components().filter_map(part).collect()
}

/// A name in merged directories.
fn lookup(directories: &[PathBuf], name: &OsStr) -> io::Result<Option<MergedEntry>> {
    let mut found: Option<MergedEntry> = None;
    for directory in directories {
        let path = directory.join(name);
        let metadata = match fs::symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        // A file below a directory, or a whiteout, ends what is merged.
        if !metadata.is_dir() {
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            return Ok(found.or((!is_whiteout).then_some(MergedEntry {
                path,
                metadata,
                merged: Vec::new(),
            })));
        }
        let is_opaque = is_opaque(&path);
        let seen = found.get_or_insert_with(|| MergedEntry {
            path: path.clone(),
            metadata,
            merged: Vec::new(),
        });
        seen.merged.push(path);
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
