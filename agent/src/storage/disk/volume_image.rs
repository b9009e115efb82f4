//! The `image` back end for the disk limits of persistent volumes: a loop-mounted ext4 image for each volume. Writes
//! beyond its size fail with `ENOSPC`, even for root.
//!
//! The file system is larger than the limit, to hold ext4's metadata. The unused surplus is reserved
//! (`reserved_clusters`), so the limit is exact. The file system has a journal and stays mounted. An image that no task
//! uses is resized offline. An image in use grows online, which needs `CAP_SYS_RESOURCE`. An image does not shrink if
//! it is in use, the reduction is small, or the resize fails. More blocks are then reserved, to enforce the reduced
//! limit.
//!
//! The image is preallocated (fallocate(2)), because writes to a loop device succeed in the page cache and would be
//! lost silently on a full host disk. Sparse images of older agents are preallocated as soon as there is space.
//!
//! An image gets its final name only when it is complete. A container may keep an image's loop device attached, in a
//! mount namespace that the agent cannot see. The agent therefore reuses an existing device, and never attaches a file
//! twice. [`shared_mount`] ensures that containers which do not use the volume do not keep its device attached.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_shim::loopback;
use rustix::fs::{CWD, FallocateFlags, Mode, OFlags, fallocate};
use rustix::mount::{MoveMountFlags, move_mount};
use rustix::thread::{CapabilitySet, capabilities};

use super::ext4::{self, BLOCK_BYTES, run, tool};
use super::image::loop_mount::{self, MountDurability};
use super::{
    BackEnd, Limit, UnusableReason, create_plain, is_mounted, is_writable, remove_on_error, shared_mount, unmount,
};
use crate::storage::file_modes;

/// The smallest journal that ext4 allows.
const JOURNAL_BYTES: u64 = 4 << 20;
/// An image shrinks only if that frees at least this much. It keeps `SHRINK_SLACK_BYTES` extra, because resize2fs(8)
/// may drop the last block group.
const SHRINK_BYTES_MIN: u64 = 64 << 20;
const SHRINK_SLACK_BYTES: u64 = 16 << 20;
/// How long to wait for a starting or exiting container to release a loop device.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct VolumeImages {
    directory: PathBuf,
    /// The parent of all volumes.
    volumes: PathBuf,
}

impl VolumeImages {
    pub(super) fn new(directory: PathBuf, volumes: PathBuf) -> Self {
        VolumeImages { directory, volumes }
    }

    fn image(&self, volume: &Path) -> PathBuf {
        image_path(&self.directory, &self.volumes, volume)
    }

    /// Ensures that a volume is mounted, writable and preallocated.
    fn mount(&self, volume: &Path, image: &Path) -> io::Result<()> {
        if is_mounted(volume)? && !is_writable(volume)? {
            tracing::warn!(volume = %volume.display(), "the volume's file system has had an error; checking it");
            unmount(volume)?;
        }
        if !is_mounted(volume)? {
            // The volume is not mounted after a reboot, or after an agent restart in another mount namespace.
            shared_mount::ensure(&self.volumes)?;
            repair_if_needed(image)?;
            attach(image, volume, 0)?;
            let _ = std::fs::remove_dir(volume.join("lost+found"));
        }
        if let Err(error) = self.reserve(volume) {
            let volume = volume.display();
            tracing::warn!(%volume, %error, "failed to preallocate the volume: writes to it may be lost if the disk fills up");
        }
        Ok(())
    }

    /// Grows a mounted volume. `in_use` says why it cannot be unmounted. Fails with `ResourceBusy` if the kernel refuses.
    fn grow_online(&self, volume: &Path, bytes: u64, in_use: &str) -> io::Result<()> {
        let refused = |cause: &dyn Display| {
            let problem = format!("{in_use}, and an online resize failed: {cause}");
            io::Error::new(io::ErrorKind::ResourceBusy, problem)
        };
        if !capabilities(None)?.effective.contains(CapabilitySet::SYS_RESOURCE) {
            return Err(refused(&"the agent lacks CAP_SYS_RESOURCE"));
        }
        let file = extend_image(&self.image(volume), bytes)?;
        file.sync_all()?;
        let (root, blocks) = (File::open(volume)?, file.metadata()?.len() / BLOCK_BYTES);
        loopback::update_capacity(rustix::fs::minor(root.metadata()?.dev()))
            .and_then(|()| proffer_shim::ext4::grow(root.as_fd(), blocks))
            .map_err(|error| refused(&error))?;
        // Preallocate again: when ext4 zeroes the new inode tables, the loop device punches holes in the image.
        reserve_if_supported(&file)
    }

    /// Removes a volume's image and its empty parent directories.
    fn remove_image(&self, image: &Path) -> io::Result<()> {
        for sidecar in [overhead_file(image), temporary_path(image)] {
            let _ = std::fs::remove_file(sidecar);
        }
        std::fs::remove_file(image)?;
        let is_below_root = |directory: &&Path| directory.starts_with(&self.directory) && **directory != self.directory;
        for parent in image.ancestors().skip(1).take_while(is_below_root) {
            if std::fs::remove_dir(parent).is_err() {
                break;
            }
        }
        Ok(())
    }
}

impl BackEnd for VolumeImages {
    fn name(&self) -> &'static str {
        "image"
    }

    fn probe(&self, _: &Path) -> Result<String, UnusableReason> {
        ext4::probe(&[&self.directory], &["mkfs.ext4", "e2fsck"])?;
        Ok("an ext4 image for each volume, enforced by the kernel".into())
    }

    fn creates_in_place(&self) -> bool {
        true
    }

    fn create(&self, volume: &Path, limit: Limit) -> io::Result<()> {
        let image = self.image(volume);
        if image.exists() {
            // A crash has left the image, which may hold data, without its mount point.
            create_plain(volume)?;
            return self.resize(volume, limit.bytes);
        }
        shared_mount::ensure(&self.volumes)?;
        create_image(&image, limit.bytes)?;
        let mounted = create_plain(volume).and_then(|()| remove_on_error(volume, attach(&image, volume, limit.bytes)));
        mounted.inspect_err(|_| drop(self.remove_image(&image)))
    }

    fn resize(&self, volume: &Path, bytes: u64) -> io::Result<()> {
        let image = self.image(volume);
        self.mount(volume, &image)?;
        let (capacity, requested) = (capacity(volume, &image)?, round_up_to_block(bytes));
        if capacity < requested {
            match change_offline(volume, &image, || grow_offline(&image, bytes)) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    self.grow_online(volume, bytes, &error.to_string())?;
                }
                grown => grown?,
            }
        } else if capacity - requested >= SHRINK_BYTES_MIN && used(volume, &image)? + SHRINK_SLACK_BYTES <= requested {
            let reduction = capacity - requested - SHRINK_SLACK_BYTES;
            if let Err(error) = change_offline(volume, &image, || shrink(&image, reduction)) {
                tracing::warn!(volume = %volume.display(), %error, "failed to shrink the volume's image");
            }
        }
        set_limit(volume, &image, bytes)
    }

    fn resize_online(&self, volume: &Path, bytes: u64) -> io::Result<()> {
        let image = self.image(volume);
        if !is_mounted(volume)? {
            self.mount(volume, &image)?;
        }
        if capacity(volume, &image)? < round_up_to_block(bytes) {
            self.grow_online(volume, bytes, "a task uses the volume")?;
        }
        set_limit(volume, &image, bytes)
    }

    fn owns(&self, volume: &Path) -> bool {
        self.image(volume).is_file()
    }

    fn reserve(&self, volume: &Path) -> io::Result<()> {
        let image = OpenOptions::new().write(true).open(self.image(volume))?;
        let status = image.metadata()?;
        if status.blocks() * 512 >= status.len() {
            return Ok(());
        }
        if is_mounted(volume)? {
            loop_mount::remount_durable(volume)?;
        }
        reserve_if_supported(&image)
    }

    fn release_mounts(&self, volume: &Path) -> io::Result<()> {
        unmount(volume)?;
        shared_mount::release(&self.volumes);
        Ok(())
    }

    fn used(&self, volume: &Path) -> io::Result<Option<u64>> {
        ext4::used(volume)
    }

    fn remove(&self, volume: &Path) -> io::Result<()> {
        match unmount(volume).and_then(|()| std::fs::remove_dir(volume)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let image = self.image(volume);
        ext4::free_space(&image);
        shared_mount::release(&self.volumes);
        self.remove_image(&image)
    }
}

/// Returns the path of a volume's image in `images`. It mirrors the volume's path in `volumes`.
pub(crate) fn image_path(images: &Path, volumes: &Path, volume: &Path) -> PathBuf {
    let mut path = images
        .join(volume.strip_prefix(volumes).unwrap_or(volume))
        .into_os_string();
    path.push(".ext4");
    path.into()
}

/// Returns the highest limit, in whole MiB, for which an image of this length is large enough.
pub(crate) fn limit_of_image(length: u64) -> u64 {
    let (mut fits, mut exceeds) = (1, (length >> 20) + 1);
    while fits + 1 < exceeds {
        let middle = u64::midpoint(fits, exceeds);
        *(if image_bytes(middle << 20) <= length {
            &mut fits
        } else {
            &mut exceeds
        }) = middle;
    }
    fits << 20
}

/// Creates a volume's image atomically.
fn create_image(image: &Path, bytes: u64) -> io::Result<()> {
    if let Some(parent) = image.parent() {
        file_modes::create_private(parent)?;
    }
    let temporary = temporary_path(image);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let create = || {
        let file = options.open(&temporary)?;
        extend_file(&file, image_bytes(bytes))?;
        let journal = format!("size={}", JOURNAL_BYTES >> 20);
        let features = ["-O", "has_journal,^resize_inode", "-J", &journal];
        ext4::format(&temporary, ext4::inodes(bytes), &features)?;
        std::fs::write(overhead_file(image), measure_overhead(&file)?.to_string())?;
        file.sync_all()?;
        std::fs::rename(&temporary, image)
    };
    create().inspect_err(|_| {
        let _ = std::fs::remove_file(&temporary);
    })
}

/// Extends a file to `length`, with preallocation if the file system supports it.
fn extend_file(image: &File, length: u64) -> io::Result<()> {
    match reserve(image, length) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            tracing::warn!(%error, "the file system cannot preallocate: a volume may lose data when the disk is full");
            image.set_len(length.max(image.metadata()?.len()))
        }
        reserved => reserved,
    }
}

fn reserve(image: &File, length: u64) -> io::Result<()> {
    Ok(fallocate(image, FallocateFlags::empty(), 0, length)?)
}

fn reserve_if_supported(image: &File) -> io::Result<()> {
    match reserve(image, image.metadata()?.len()) {
        // Already logged when the volume was created.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
        reserved => reserved,
    }
}

/// Empties a new file system and returns its overhead.
fn measure_overhead(image: &File) -> io::Result<u64> {
    let (mount, _) = loop_mount::detached(image, MountDurability::Durable)?;
    let status = rustix::fs::fstatvfs(ext4::prepare_root(&mount)?)?;
    Ok((status.f_blocks - status.f_bfree) * status.f_frsize)
}

/// Mounts an image on its volume's directory, with the limit already in effect. A `bytes` of zero leaves the limit to
/// the caller.
fn attach(image: &Path, volume: &Path, bytes: u64) -> io::Result<()> {
    let (mount, number) = mount_detached(image)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let status = rustix::fs::fstatvfs(rustix::fs::openat(&mount, c".", flags, Mode::empty())?)?;
    let total = (status.f_blocks * status.f_frsize).saturating_sub(overhead(image));

    if bytes > 0 {
        reserve_surplus(
            number,
            total.checked_sub(round_up_to_block(bytes)).ok_or_else(too_small)?,
        )?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(move_mount(&mount, c"", CWD, volume, flags)?)
}

/// Returns a detached mount of an image and its loop device number. Reuses a device that a container holds.
fn mount_detached(image: &Path) -> io::Result<(OwnedFd, u32)> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    loop {
        let Some(number) = device_of(image)? else {
            let file = OpenOptions::new().read(true).write(true).open(image)?;
            return loop_mount::detached(&file, MountDurability::Durable);
        };
        match loop_mount::detached_device(number, MountDurability::Durable) {
            Ok(mount) => return Ok((mount, number)),
            // The device is being released, so retry until the deadline.
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => std::thread::sleep(BUSY_POLL_INTERVAL),
        }
    }
}

/// Unmounts an image, runs `change`, and remounts it even if that fails.
fn change_offline(volume: &Path, image: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    unmount(volume)?;
    // A private mount namespace keeps its copy of the mount after an unmount, but not after the removal of the mount
    // point (mount_namespaces(7)).
    if std::fs::remove_dir(volume).is_ok() {
        create_plain(volume)?;
    }
    let changed = wait_until_free(image).and_then(|()| change());
    attach(image, volume, 0)?;
    // e2fsck creates it.
    let _ = std::fs::remove_dir(volume.join("lost+found"));
    changed
}

fn wait_until_free(image: &Path) -> io::Result<()> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    while device_of(image)?.is_some() {
        if Instant::now() > deadline {
            let problem = "a process on the host still has the volume open or mounted";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, problem));
        }
        std::thread::sleep(BUSY_POLL_INTERVAL);
    }
    Ok(())
}

/// Extends an image's file for a higher limit.
fn extend_image(image: &Path, bytes: u64) -> io::Result<File> {
    let file = OpenOptions::new().write(true).open(image)?;
    let old_length = file.metadata()?.len();
    if let Err(error) = extend_file(&file, image_bytes(bytes).max(old_length)) {
        // Releases a partial preallocation.
        file.set_len(old_length)?;
        return Err(error);
    }
    Ok(file)
}

/// Grows an unmounted image.
fn grow_offline(image: &Path, bytes: u64) -> io::Result<()> {
    let file = extend_image(image, bytes)?;
    // Exit code 1 means that errors were repaired.
    run(tool("e2fsck").args(["-f", "-p"]).arg(image), &[0, 1])?;
    run(tool("resize2fs").arg("-f").arg(image), &[0])?;
    file.sync_all()
}

/// Shrinks an unmounted image by `reduction` bytes.
fn shrink(image: &Path, reduction: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(image)?;
    let length = (file.metadata()?.len().saturating_sub(reduction)).next_multiple_of(BLOCK_BYTES);
    run(tool("e2fsck").args(["-f", "-p"]).arg(image), &[0, 1])?;
    let blocks = (length / BLOCK_BYTES).to_string();
    run(tool("resize2fs").arg(image).arg(blocks), &[0])?;
    file.set_len(length)?;
    file.sync_all()
}

/// Repairs an unused image if it is marked as having errors.
fn repair_if_needed(image: &Path) -> io::Result<()> {
    if device_of(image)?.is_some() {
        return Ok(());
    }
    if let Err(error) = run(tool("e2fsck").arg("-p").arg(image), &[0, 1]) {
        tracing::error!(
            image = %image.display(),
            %error,
            "the file system of a volume is damaged, and e2fsck failed to repair it"
        );
    }
    Ok(())
}

/// Returns the number of the loop device that is attached to the file, in any mount namespace.
fn device_of(image: &Path) -> io::Result<Option<u32>> {
    let image = image.canonicalize()?;
    for device in std::fs::read_dir("/sys/block")? {
        let device = device?;
        let name = device.file_name();
        let Some(number) = name.to_str().and_then(|name| name.strip_prefix("loop")?.parse().ok()) else {
            continue;
        };
        let backing = std::fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
        if Path::new(backing.trim_end_matches('\n')) == image {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// Returns the volume's capacity without the reservation.
fn capacity(volume: &Path, image: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(volume)?;
    Ok((status.f_blocks * status.f_frsize).saturating_sub(overhead(image)))
}

/// Returns the size of the volume's data.
fn used(volume: &Path, image: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(volume)?;
    Ok(((status.f_blocks - status.f_bfree) * status.f_frsize).saturating_sub(overhead(image)))
}

/// Returns the overhead of the empty file system.
fn overhead(image: &Path) -> u64 {
    let text = std::fs::read_to_string(overhead_file(image));
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(BLOCK_BYTES)
}

/// Reserves the capacity of a mounted volume beyond `bytes`.
fn set_limit(volume: &Path, image: &Path, bytes: u64) -> io::Result<()> {
    let surplus = capacity(volume, image)?.checked_sub(round_up_to_block(bytes));
    let number = rustix::fs::minor(std::fs::metadata(volume)?.dev());
    reserve_surplus(number, surplus.ok_or_else(too_small)?)
}

/// Sets the reserved space of a mounted file system.
fn reserve_surplus(number: u32, bytes: u64) -> io::Result<()> {
    let control = format!("/sys/fs/ext4/loop{number}/reserved_clusters");
    std::fs::write(control, (bytes / BLOCK_BYTES).to_string())
}

fn too_small() -> io::Error {
    io::Error::other(
        "the volume's disk image is too small for its limit: the file system's overhead is larger than expected",
    )
}

fn round_up_to_block(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// Returns the image size for a limit, including the journal.
fn image_bytes(bytes: u64) -> u64 {
    ext4::image_bytes(bytes, ext4::inodes(bytes)) + JOURNAL_BYTES
}

/// Returns the file that stores the overhead of the empty file system.
fn overhead_file(image: &Path) -> PathBuf {
    image.with_extension("ext4.base")
}

/// Returns the temporary name of an incomplete image.
fn temporary_path(image: &Path) -> PathBuf {
    image.with_extension("making")
}
