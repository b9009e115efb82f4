//! The writable overlayfs layer of a container, and the mount points in it.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;

use crate::layer::IdRange;
use crate::layer_stack::LayerStack;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountPoint {
    /// A directory, with the mode to use if it is created.
    Directory(u32),
    /// Anything but a directory.
    File,
}

/// The files for name resolution. Containers get the host's copies.
pub const NAME_RESOLUTION_FILES: [&str; 3] = ["etc/hosts", "etc/hostname", "etc/resolv.conf"];

/// The directories that every container needs, in addition to the [`NAME_RESOLUTION_FILES`].
const STANDARD_MOUNT_POINTS: [(&str, MountPoint); 5] = [
    ("proc", MountPoint::Directory(0o555)),
    ("sys", MountPoint::Directory(0o555)),
    ("dev", MountPoint::Directory(0o755)),
    ("tmp", MountPoint::Directory(0o1777)),
    ("mnt/mesos/sandbox", MountPoint::Directory(0o755)),
];

/// Returns the standard mount points and the working directory.
fn mount_points(working_directory: &Path) -> impl Iterator<Item = (PathBuf, MountPoint)> {
    let standard = STANDARD_MOUNT_POINTS
        .into_iter()
        .chain(NAME_RESOLUTION_FILES.map(|name| (name, MountPoint::File)));
    let standard = standard.map(|(path, mount_point)| (Path::new("/").join(path), mount_point));
    standard.chain([(working_directory.to_owned(), MountPoint::Directory(0o755))])
}

/// Returns true if these layers already have everything that [`WritableLayer::create_mount_points`] would create.
pub(crate) fn has_mount_points(layers: &LayerStack, working_directory: &Path) -> bool {
    mount_points(working_directory).all(|(path, mount_point)| {
        let entry = layers.find(&path, /* follow */ true).ok().flatten();
        entry.is_some_and(|entry| entry.metadata.is_dir() == (mount_point != MountPoint::File))
    })
}

/// Creates a layer that contains only the standard mount points, unless it exists. It is mounted below every image, so
/// a container need not create the mount points that its image lacks.
pub(crate) fn create_mount_point_layer(layer: &Path, ids: Option<IdRange>) -> io::Result<()> {
    let staging = layer.with_extension("making");
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    if layer.exists() {
        return Ok(());
    }
    let upper = WritableLayer::new(&staging, std::iter::empty(), ids);
    upper.create()?;
    upper.create_mount_points(Path::new("/"))?;
    fs::rename(staging.join("upper"), layer)?;
    fs::remove_dir_all(staging)
}

/// A writable layer on top of an image.
#[derive(Debug)]
pub struct WritableLayer {
    directory: PathBuf,
    stack: LayerStack,
    ids: Option<IdRange>,
}

impl WritableLayer {
    /// Describes a writable layer in `directory`. The image's `layers` are given uppermost first. `ids` is the range of
    /// host ids to which the image's users and groups are mapped.
    pub fn new(directory: &Path, layers: impl Iterator<Item = PathBuf>, ids: Option<IdRange>) -> Self {
        let upper_path = directory.join("upper");
        WritableLayer {
            directory: directory.to_owned(),
            stack: LayerStack(std::iter::once(upper_path).chain(layers).collect()),
            ids,
        }
    }

    /// Creates the overlayfs directories `upper` and `work`, in a parent that only root can enter.
    pub fn create(&self) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(&self.directory)?;
        for name in ["upper", "work"] {
            DirBuilder::new().mode(0o755).create(self.directory.join(name))?;
        }
        self.set_owner_and_mode(&self.directory.join("upper"), 0o755)
    }

    /// Creates the standard mount points and the working directory, where the image lacks them.
    pub fn create_mount_points(&self, working_directory: &Path) -> io::Result<()> {
        for (path, mount_point) in mount_points(working_directory) {
            let created = self.create_mount_point(&path, mount_point);
            created.map_err(|error| io::Error::new(error.kind(), format!("{} {error}", path.display())))?;
        }
        Ok(())
    }

    /// Returns the metadata of a path. Links are followed within the image.
    pub fn metadata(&self, path: &Path) -> io::Result<Option<fs::Metadata>> {
        Ok(self.stack.find(path, true)?.map(|entry| entry.metadata))
    }

    /// Creates a mount point if the image lacks it. Links are followed within the image. Fails if the path or
    /// one of its parents exists with the wrong file type.
    pub fn create_mount_point(&self, path: &Path, mount_point: MountPoint) -> io::Result<()> {
        let resolution = self.stack.walk(path, true)?;
        if let Some(entry) = resolution.entry {
            return match (mount_point, entry.metadata.is_dir()) {
                (MountPoint::Directory(_), true) | (MountPoint::File, false) => Ok(()),
                (MountPoint::Directory(_), false) => Err(io::Error::other("exists and is not a directory")),
                (MountPoint::File, true) => Err(io::Error::other("exists and is a directory")),
            };
        }
        if resolution.has_non_directory_parent {
            return Err(io::Error::other("has a parent that is not a directory"));
        }
        let mut upper_path = self.directory.join("upper");
        for (name, merged) in &resolution.directories {
            upper_path.push(name);
            if upper_path.symlink_metadata().is_err() {
                let lower = fs::symlink_metadata(merged)?;
                fs::create_dir(&upper_path)?;
                chown(&upper_path, Some(lower.uid()), Some(lower.gid()))?;
                rustix::fs::chmod(&upper_path, Mode::from_raw_mode(lower.mode() & 0o7777))?;
            }
        }
        let (last, parents) = resolution.missing.split_last().ok_or(io::ErrorKind::NotFound)?;
        for name in parents {
            self.create_directory(&mut upper_path, name, 0o755)?;
        }
        match mount_point {
            MountPoint::Directory(mode) => self.create_directory(&mut upper_path, last, mode),
            MountPoint::File => {
                upper_path.push(last);
                OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(0o644)
                    .open(&upper_path)?;
                self.set_owner_and_mode(&upper_path, 0o644)
            }
        }
    }

    fn create_directory(&self, path: &mut PathBuf, name: &OsString, mode: u32) -> io::Result<()> {
        path.push(name);
        fs::create_dir(&*path)?;
        self.set_owner_and_mode(path, mode)
    }

    /// Sets the mode, and makes the image's root user the owner.
    fn set_owner_and_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        let root = self.ids.map_or(0, |ids| ids.first);
        chown(path, Some(root), Some(root))?;
        File::open(path)?.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))
    }
}
