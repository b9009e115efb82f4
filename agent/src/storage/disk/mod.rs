//! Disk quotas: limit a sandbox or a persistent volume to its `disk` resource.
//!
//! Each *back end*, a mechanism that enforces limits, has its own file. At startup they are tried in this order: `xfs`,
//! `ext4`, `btrfs`, `image`, `du`. The first usable one creates the sandboxes of tasks that request `disk`; other tasks
//! have no limit. Each back end recognizes the sandboxes that it created, so a change of settings does not affect
//! existing ones.
//!
//! The life cycle of a limited sandbox: `create` -> its container runs -> `container_exited` -> (`mount_for_reading`)* -> `remove`.

mod btrfs;
pub(crate) mod du;
mod ext4;
mod image;
mod mount_locks;
pub mod overlay;
mod project_quota;
pub(crate) mod remove;
mod shared_mount;
pub(crate) mod volume_image;

use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub use mount_locks::MountGuard;
use rustix::fs::{Mode, OFlags};
use rustix::mount::UnmountFlags;

pub const BACK_ENDS: [&str; 5] = ["xfs", "ext4", "btrfs", "image", "du"];

/// The reason why a back end is unusable, with advice for the operator. It is empty if the back end is for another kind
/// of file system.
type UnusableReason = String;

/// One mechanism for disk quotas. Methods block.
trait BackEnd: Send + Sync + fmt::Debug {
    /// The name in `--disk-isolation`.
    fn name(&self) -> &'static str;

    /// Checks that the back end works in the existing directory `sandboxes`, and returns a description of how it
    /// enforces limits.
    fn probe(&self, sandboxes: &Path) -> Result<String, UnusableReason>;

    /// Creates a sandbox with a limit, owned by the agent. May fail with `NotFound` if the parent is missing.
    fn create(&self, sandbox: &Path, limit: Limit) -> io::Result<()>;

    /// Returns true if the back end's directories cannot be renamed. `create` must then be atomic.
    fn creates_in_place(&self) -> bool {
        false
    }

    /// Changes a sandbox's limit, up to the `bytes_max` that it was created with.
    fn resize(&self, sandbox: &Path, bytes: u64) -> io::Result<()>;

    /// Like [`Self::resize`], for a persistent volume that a task is using and that must therefore stay mounted.
    fn resize_online(&self, volume: &Path, bytes: u64) -> io::Result<()> {
        self.resize(volume, bytes)
    }

    /// Returns true if this back end created the sandbox.
    fn owns(&self, sandbox: &Path) -> bool;

    /// Returns the sandbox's usage, if that is known without a scan.
    fn used(&self, sandbox: &Path) -> io::Result<Option<u64>>;

    /// Returns the space that a finished sandbox takes on the host, if that is known without a scan.
    fn footprint(&self, sandbox: &Path) -> io::Result<Option<u64>> {
        self.used(sandbox)
    }

    /// Called when the sandbox's container has exited.
    fn container_exited(&self, _sandbox: &Path) {}

    /// Reserves host space for the whole limit, if the back end supports that.
    fn reserve(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Releases a directory's mount and keeps its data.
    fn release_mounts(&self, _sandbox: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Makes the sandbox's files readable.
    fn mount_for_reading(&self, _sandbox: &Path) -> io::Result<Option<MountGuard<'_>>> {
        Ok(None)
    }

    /// Makes what was synced in a sandbox durable on the host's disk.
    fn flush(&self, _sandbox: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Calls `change` with a path at which a finished sandbox is writable.
    fn modify(&self, sandbox: &Path, change: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        change(sandbox)
    }

    /// Removes the sandbox and its quota or image.
    fn remove(&self, sandbox: &Path) -> io::Result<()>;
}

/// Creates, resizes and removes directories with disk quotas.
#[derive(Debug)]
pub struct Disk {
    back_ends: Vec<Box<dyn BackEnd>>,
    /// The index of the back end for new sandboxes; `None` if limits are disabled.
    chosen: Option<usize>,
    /// A description for the operator of how limits are enforced.
    note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bytes: u64,
    /// The highest limit that a resize may set. At least `bytes`.
    pub bytes_max: u64,
}

impl Limit {
    /// Creates a limit that cannot grow.
    pub fn fixed(bytes: u64) -> Self {
        Limit {
            bytes,
            bytes_max: bytes,
        }
    }
}

/// The operator's choice of back end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackEndChoice {
    /// The first usable one.
    #[default]
    Auto,
    /// The one with this index in [`BACK_ENDS`]. It is an error if it is unusable.
    Named(usize),
    /// No limits.
    None,
}

impl fmt::Display for BackEndChoice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            BackEndChoice::Auto => "auto",
            BackEndChoice::Named(index) => BACK_ENDS[*index],
            BackEndChoice::None => "none",
        })
    }
}

impl BackEndChoice {
    pub fn parse(text: &str) -> Option<Self> {
        if text == "auto" {
            return Some(BackEndChoice::Auto);
        }
        let index = BACK_ENDS.iter().position(|name| *name == text)?;
        Some(BackEndChoice::Named(index))
    }
}

impl Disk {
    /// Creates the directory `sandboxes` and chooses a back end for it. `images` is the directory for disk images.
    pub fn open(sandboxes: &Path, images: PathBuf, choice: BackEndChoice) -> io::Result<Self> {
        Self::choose(sandboxes, Box::new(image::SandboxImages::new(images)), choice)
    }

    /// Like [`Self::open`], for persistent volumes. They survive a power loss and are never cleaned up automatically.
    pub fn open_for_volumes(volumes: &Path, images: PathBuf, choice: BackEndChoice) -> io::Result<Self> {
        let images = volume_image::VolumeImages::new(images, volumes.to_owned());
        Self::choose(volumes, Box::new(images), choice)
    }

    fn choose(sandboxes: &Path, images: Box<dyn BackEnd>, choice: BackEndChoice) -> io::Result<Self> {
        std::fs::create_dir_all(sandboxes)?;
        let back_ends: Vec<Box<dyn BackEnd>> = vec![
            Box::new(project_quota::XFS),
            Box::new(project_quota::EXT4),
            Box::new(btrfs::Btrfs),
            images,
            Box::new(du::Du),
        ];
        let mut disk = Disk {
            back_ends,
            chosen: None,
            note: "disabled: `disk` limits are not enforced".into(),
        };
        let mut advice = Vec::new();
        let is_candidate = |index: &usize| match choice {
            BackEndChoice::Auto => true,
            BackEndChoice::Named(chosen_index) => *index == chosen_index,
            BackEndChoice::None => false,
        };
        for index in (0..disk.back_ends.len()).filter(is_candidate) {
            let back_end = &disk.back_ends[index];
            match back_end.probe(sandboxes) {
                Ok(text) => {
                    disk.note = format!("{}: {text}", back_end.name());
                    // Adds advice on enabling a better back end, if there is any.
                    advice.retain(|text: &String| !text.is_empty());
                    if !advice.is_empty() {
                        disk.note = format!("{} ({})", disk.note, advice.join("; "));
                    }
                    disk.chosen = Some(index);
                    return Ok(disk);
                }
                Err(reason) if choice == BackEndChoice::Auto => advice.push(reason),
                Err(reason) => {
                    let reason = if reason.is_empty() {
                        format!("{} is on a different kind of file system", sandboxes.display())
                    } else {
                        reason
                    };
                    return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
                }
            }
        }
        Ok(disk)
    }

    pub fn note(&self) -> &str {
        &self.note
    }

    /// Returns the name of the back end for new sandboxes.
    pub fn name(&self) -> Option<&'static str> {
        self.chosen().map(BackEnd::name)
    }

    /// Returns true if the kernel rejects writes beyond a limit.
    pub fn is_enforced(&self) -> bool {
        self.name().is_some_and(|name| name != du::NAME)
    }

    /// Creates a sandbox and its missing parents, owned by the agent.
    ///
    /// # Errors
    /// The creation failed and was rolled back.
    pub fn create(&self, sandbox: &Path, limit: Option<Limit>) -> io::Result<()> {
        with_parents(sandbox, || match (self.chosen(), limit) {
            (Some(back_end), Some(limit)) => back_end.create(sandbox, limit),
            _ => create_plain(sandbox),
        })
    }

    /// Changes a sandbox's limit. Does nothing if it was created without one.
    ///
    /// # Errors
    /// The resize failed, and the limit is unchanged.
    pub fn resize(&self, sandbox: &Path, bytes: u64) -> io::Result<()> {
        self.owner_of(sandbox)
            .map_or(Ok(()), |back_end| back_end.resize(sandbox, bytes))
    }

    /// Changes the limit of a volume that a container uses.
    ///
    /// # Errors
    /// `ResourceBusy` if the volume cannot grow while it is mounted. Its limit is unchanged.
    pub fn resize_online(&self, volume: &Path, bytes: u64) -> io::Result<()> {
        self.owner_of(volume)
            .map_or(Ok(()), |back_end| back_end.resize_online(volume, bytes))
    }

    /// Creates a directory with a limit, or resizes the existing one, which no container may use. The parent must exist.
    pub fn ensure(&self, directory: &Path, bytes: u64) -> io::Result<()> {
        match std::fs::symlink_metadata(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_atomically(directory, bytes),
            Err(error) => Err(error),
            Ok(_) => self.resize(directory, bytes),
        }
    }

    /// Creates a directory atomically, so that a crash cannot leave it without its limit.
    fn create_atomically(&self, directory: &Path, bytes: u64) -> io::Result<()> {
        if self.chosen().is_some_and(BackEnd::creates_in_place) {
            return self.create(directory, Some(Limit::fixed(bytes)));
        }
        let temporary = directory.with_extension("making");
        if temporary.exists() {
            self.remove(&temporary)?;
        }
        self.create(&temporary, Some(Limit::fixed(bytes)))?;
        std::fs::rename(temporary, directory)
    }

    /// Returns a sandbox's usage, if that is known without a scan.
    pub fn used(&self, sandbox: &Path) -> io::Result<Option<u64>> {
        self.owner_of(sandbox)
            .map_or(Ok(None), |back_end| back_end.used(sandbox))
    }

    /// Returns the space that a finished sandbox takes on the host. It may scan the sandbox.
    pub(crate) fn footprint(&self, sandbox: &Path) -> io::Result<u64> {
        let known = self
            .owner_of(sandbox)
            .map_or(Ok(None), |back_end| back_end.footprint(sandbox))?;
        known.map_or_else(|| du::measure(sandbox), Ok)
    }

    /// Notifies the back end that the sandbox's container has exited.
    pub fn container_exited(&self, sandbox: &Path) {
        if let Some(back_end) = self.owner_of(sandbox) {
            back_end.container_exited(sandbox);
        }
    }

    /// Reserves host space for the whole size of a persistent volume, if the back end supports that.
    ///
    /// # Errors
    /// The disk is full.
    pub fn reserve(&self, volume: &Path) -> io::Result<()> {
        self.owner_of(volume)
            .map_or(Ok(()), |back_end| back_end.reserve(volume))
    }

    /// Unmounts a directory until the next [`Self::ensure`].
    pub fn release_mounts(&self, directory: &Path) -> io::Result<()> {
        self.owner_of(directory)
            .map_or(Ok(()), |back_end| back_end.release_mounts(directory))
    }

    /// Makes a sandbox's files readable, by mounting its image if necessary. They can be opened while the guard lives,
    /// and stay readable once they are open.
    pub fn mount_for_reading(&self, sandbox: &Path) -> io::Result<Option<MountGuard<'_>>> {
        self.owner_of(sandbox)
            .map_or(Ok(None), |back_end| back_end.mount_for_reading(sandbox))
    }

    /// Makes what was synced in a sandbox durable on the host's disk.
    pub(crate) fn flush(&self, sandbox: &Path) -> io::Result<()> {
        self.owner_of(sandbox)
            .map_or(Ok(()), |back_end| back_end.flush(sandbox))
    }

    /// Calls `change` with a path at which a finished sandbox is writable.
    pub(crate) fn modify(&self, sandbox: &Path, change: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        match self.owner_of(sandbox) {
            Some(back_end) => back_end.modify(sandbox, change),
            None => change(sandbox),
        }
    }

    /// Removes a sandbox and its contents.
    pub fn remove(&self, sandbox: &Path) -> io::Result<()> {
        match self.owner_of(sandbox) {
            Some(back_end) => back_end.remove(sandbox),
            None => remove::remove(sandbox),
        }
    }

    /// Like [`Self::remove`], also for the mount of an image that no longer exists.
    pub(crate) fn remove_volume(&self, directory: &Path) -> io::Result<()> {
        if self.owner_of(directory).is_none() {
            unmount(directory)?;
        }
        self.remove(directory)
    }

    /// Returns true if a back end enforces the directory's limit. Otherwise it must be scanned.
    pub(crate) fn is_limited(&self, directory: &Path) -> bool {
        self.owner_of(directory).is_some()
    }

    fn chosen(&self) -> Option<&dyn BackEnd> {
        Some(self.back_ends[self.chosen?].as_ref())
    }

    fn owner_of(&self, sandbox: &Path) -> Option<&dyn BackEnd> {
        let found = self.back_ends.iter().find(|back_end| back_end.owns(sandbox));
        found.map(AsRef::as_ref)
    }
}

/// Runs `create`, and retries after creating the parents if they are missing, which is rare.
fn with_parents(sandbox: &Path, create: impl Fn() -> io::Result<()>) -> io::Result<()> {
    match create() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            std::fs::create_dir_all(sandbox.parent().unwrap_or(Path::new("/")))?;
            create()
        }
        created => created,
    }
}

/// Creates a directory without a quota.
pub(crate) fn create_plain(sandbox: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().mode(0o700).create(sandbox)
}

/// Removes a new, empty directory if its setup has failed.
fn remove_on_error(directory: &Path, setup: io::Result<()>) -> io::Result<()> {
    setup.inspect_err(|_| drop(std::fs::remove_dir(directory)))
}

fn open_directory(path: &Path) -> io::Result<std::os::fd::OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

/// Returns the `f_type` (statfs(2)) of a directory's file system.
fn file_system(path: &Path) -> i64 {
    #[allow(clippy::unnecessary_cast, reason = "the type differs between architectures")]
    rustix::fs::statfs(path).map_or(0, |status| status.f_type as i64)
}

/// Unmounts everything that is mounted on the directory.
fn unmount(directory: &Path) -> io::Result<()> {
    while is_mounted(directory)? {
        rustix::mount::unmount(directory, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}

fn is_writable(directory: &Path) -> io::Result<bool> {
    let flags = rustix::fs::statvfs(directory)?.f_flag;
    Ok(!flags.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

pub(crate) fn is_mounted(directory: &Path) -> io::Result<bool> {
    let parent = directory.parent().unwrap_or(Path::new("/"));
    Ok(std::fs::symlink_metadata(directory)?.dev() != std::fs::metadata(parent)?.dev())
}
