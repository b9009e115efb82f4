//! The `volumes` isolator: mounts host paths, sandbox directories, persistent volumes and secrets into a container.
//!
//! The mounts are steps of the *launch plan*, which runs in the new container before its program. One step opens a
//! volume's source into a numbered *slot* while the host's mounts are visible; a later step attaches the source at its
//! target, after all other mounts. A secret is written to a file in the runtime directory, which only root can enter,
//! and is removed with the container.
//!
//! A rootless agent without user namespaces cannot mount. It puts a symbolic link to the source into the sandbox.

mod edit_mounts;

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use libc::{RESOLVE_BENEATH, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS, RESOLVE_NO_SYMLINKS};
use proffer_images::MountPoint;
use proffer_shim::plan::Step;
use rustix::fs::{Mode, OFlags, ResolveFlags};

use super::{Config, Error, Isolator, LaunchPlan, c_string, system_error};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, User, Volume, VolumeSource};
use crate::storage::confined_path::{self, ConfinedDirectory};
use crate::storage::file_modes;

/// Path resolution that stays under its directory and follows no symlinks (openat2(2)).
const CONFINED: u64 = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS;

#[derive(Debug)]
pub(super) struct VolumesIsolator {
    secrets: PathBuf,
    /// True if volumes are linked instead of mounted.
    uses_links: bool,
}

impl VolumesIsolator {
    pub(super) fn new(config: &Config) -> Result<Self, Error> {
        let secrets = config.runtime_dir.join("secrets");
        file_modes::create_private(&secrets).map_err(system_error(format!("create {}", secrets.display())))?;
        Ok(VolumesIsolator {
            secrets,
            uses_links: config.policy.rootless && config.isolation.iter().all(|name| name != "filesystem"),
        })
    }

    /// Returns a volume's source as a trusted directory, a path under it, and `RESOLVE_*` flags. Creates the source if
    /// necessary.
    fn source(&self, spec: &ContainerSpec, slot: usize, volume: &Volume) -> io::Result<(PathBuf, PathBuf, u64)> {
        Ok(match &volume.source {
            VolumeSource::Host { allowed, path } => {
                let allowed = allowed.canonicalize()?;
                let path = resolve_on_host(&allowed, path)?;
                // If a component of the checked path is swapped for a symlink, the launch fails.
                (allowed, path, CONFINED)
            }
            VolumeSource::Sandbox { path } => {
                let sandbox = ConfinedDirectory::open(&spec.sandbox, &spec.user)?;
                sandbox.directory(path)?;
                (spec.sandbox.clone(), path.clone(), CONFINED)
            }
            VolumeSource::Pod { path } => {
                let shared = spec.shared.as_ref().ok_or(io::ErrorKind::NotFound)?;
                ConfinedDirectory::open(shared, &spec.user)?.directory(path)?;
                if spec.image.is_some() {
                    share_in_pod(shared, path)?;
                }
                (shared.clone(), path.clone(), CONFINED)
            }
            VolumeSource::Persistent { path } => {
                let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                    return Err(io::ErrorKind::NotFound.into());
                };
                (parent.to_owned(), name.into(), CONFINED)
            }
            VolumeSource::Secret { bytes, mode } => {
                let directory = self.secrets.join(spec.id.as_str());
                file_modes::create_private(&directory)?;
                let name = PathBuf::from(slot.to_string());
                let mut file = std::fs::OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(0o400)
                    .open(directory.join(&name))?;
                io::Write::write_all(&mut file, bytes.bytes())?;
                fchown(&file, Some(spec.user.uid), Some(spec.user.gid))?;
                // The image's entry point may switch from root to another user, who must be able to read the secret too.
                if let Some(mode) = mode.or(spec.is_image_root().then_some(0o444)) {
                    rustix::fs::fchmod(&file, Mode::from_raw_mode(mode))?;
                }
                (directory, name, CONFINED)
            }
        })
    }
}

/// Resolves the source of a host volume to a path without symlinks, relative to `allowed`.
fn resolve_on_host(allowed: &Path, path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().is_empty() {
        return Ok(PathBuf::new());
    }
    let scope = match allowed == Path::new("/") {
        true => ResolveFlags::IN_ROOT,
        false => ResolveFlags::BENEATH,
    };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = rustix::fs::open(allowed, flags, Mode::empty())?;
    let source = rustix::fs::openat2(&root, path, flags, Mode::empty(), scope | ResolveFlags::NO_MAGICLINKS)?;
    let canonical = std::fs::read_link(format!("/proc/self/fd/{}", source.as_raw_fd()))?;
    file_modes::deny_agent_data(&canonical, allowed)?;
    file_modes::deny_master_data(&canonical, allowed)?;
    Ok(canonical.strip_prefix(allowed).map_err(io::Error::other)?.to_owned())
}

/// Makes a pod's shared volume writable for all of the pod's tasks, whose images may have different users. The parent
/// directory `shared` becomes inaccessible to other users of the host.
fn share_in_pod(shared: &Path, path: &Path) -> io::Result<()> {
    let shared = File::open(shared)?;
    rustix::fs::fchmod(&shared, Mode::RWXU)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY;
    let directory = File::from(confined_path::resolve(&shared, path, flags, Mode::empty())?);
    // 0755 is the initial mode. Any other mode was set by a task, and is kept.
    if directory.metadata()?.mode() & 0o7777 == 0o755 {
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o777))?;
    }
    Ok(())
}

/// Returns the absolute path of a volume in the container.
fn inner_path(spec: &ContainerSpec, volume: &Volume) -> PathBuf {
    spec.sandbox_in_container().join(&volume.target)
}

/// Returns a volume's target as a trusted directory, a path under it, and `RESOLVE_*` flags.
fn target(spec: &ContainerSpec, volume: &Volume) -> (PathBuf, PathBuf, u64) {
    match volume.target.strip_prefix("/") {
        Ok(path) => (
            PathBuf::from("/"),
            path.to_owned(),
            RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS,
        ),
        Err(_) => (spec.sandbox_in_container().to_owned(), volume.target.clone(), CONFINED),
    }
}

/// Creates a volume's mount point in the enclosing volume, the sandbox or the image. A mount point on the host must
/// already exist.
fn create_mount_point(spec: &ContainerSpec, volume: &Volume, is_directory: bool) -> io::Result<()> {
    let path = inner_path(spec, volume);
    let managed = spec
        .volumes
        .iter()
        .filter(|other| !matches!(other.source, VolumeSource::Host { .. }));
    let enclosing = managed.filter_map(|other| {
        let rest = path.strip_prefix(inner_path(spec, other)).ok()?;
        rest.file_name().map(|_| (&other.source, rest))
    });
    let create = |root: &Path, user: &User, path: &Path| {
        let root = ConfinedDirectory::open(root, user)?;
        if is_directory {
            return root.directory(path);
        }
        match root.create(path) {
            Ok(file) => root.set_owner_and_mode(&file, 0o600),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        }
    };
    match enclosing.min_by_key(|(_, rest)| rest.components().count()) {
        Some((VolumeSource::Sandbox { path }, rest)) => create(&spec.sandbox, &spec.user, &path.join(rest)),
        Some((VolumeSource::Pod { path }, rest)) => {
            let shared = spec.shared.as_ref().ok_or(io::ErrorKind::NotFound)?;
            create(shared, &spec.user, &path.join(rest))
        }
        Some((VolumeSource::Persistent { path }, rest)) => {
            let (uid, gid) = spec.owner_in_container();
            let groups = Vec::new();
            create(path, &User { uid, gid, groups }, rest)
        }
        _ => match (path.strip_prefix(spec.sandbox_in_container()), &spec.image) {
            (Ok(rest), _) => create(&spec.sandbox, &spec.user, rest),
            (Err(_), Some(image)) => {
                let mount_point = if is_directory {
                    MountPoint::Directory(0o755)
                } else {
                    MountPoint::File
                };
                image.upper(&spec.sandbox).create_mount_point(&path, mount_point)
            }
            (Err(_), None) => Ok(()),
        },
    }
}

/// Puts a link to a volume's source in the place of its mount.
fn link(spec: &ContainerSpec, volume: &Volume, source: &Path) -> Result<(), Error> {
    let path = inner_path(spec, volume);
    if !path.starts_with(&spec.sandbox) {
        let reason = format!(
            "{} is outside of the sandbox, which needs root or user namespaces; use a relative path",
            path.display()
        );
        return Err(Error::rejected("container.volumes", reason));
    }
    if path == source {
        return Ok(());
    }
    // An enclosing persistent volume keeps the link of an earlier task.
    if path.is_symlink() {
        let _ = std::fs::remove_file(&path);
    }
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let linked = created.and_then(|()| std::os::unix::fs::symlink(source, &path));
    linked.map_err(system_error(format!("link the volume {}", volume.target.display())))
}

impl Isolator for VolumesIsolator {
    fn name(&self) -> &'static str {
        "volumes"
    }

    fn note(&self) -> EnforcementNote {
        if self.uses_links {
            return EnforcementNote::unenforced("volumes", "symbolic links in the sandbox, which cannot be read-only");
        }
        EnforcementNote::enforced("volumes", "nodev and nosuid mounts; symlinks cannot escape")
    }

    fn containers(&self) -> Vec<ContainerId> {
        let entries = std::fs::read_dir(&self.secrets).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.map(ContainerId).collect()
    }

    fn prepare(&self, spec: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        // Outer volumes first, so that none covers another.
        let mut volumes: Vec<_> = spec.volumes.iter().enumerate().collect();
        volumes.sort_by_cached_key(|(_, volume)| {
            let path = inner_path(spec, volume);
            let encloses = |other: &&Volume| path.starts_with(inner_path(spec, other));
            spec.volumes.iter().filter(encloses).count()
        });
        for (slot, volume) in volumes {
            let volume_error = |verb: &str| system_error(format!("{verb} the volume {}", volume.target.display()));
            let action = match &volume.source {
                VolumeSource::Host { allowed, path } => format!("find {} for", allowed.join(path).display()),
                _ => "create the source of".to_owned(),
            };
            let (root, path, resolve) = self.source(spec, slot, volume).map_err(volume_error(&action))?;
            if self.uses_links {
                link(spec, volume, &root.join(&path))?;
                continue;
            }
            let is_directory = match &volume.source {
                VolumeSource::Secret { .. } => false,
                VolumeSource::Sandbox { .. } | VolumeSource::Pod { .. } | VolumeSource::Persistent { .. } => true,
                VolumeSource::Host { .. } => std::fs::metadata(root.join(&path))
                    .map_err(volume_error(&action))?
                    .is_dir(),
            };
            create_mount_point(spec, volume, is_directory).map_err(volume_error("create a mount point for"))?;
            let (target_root, target, target_resolve) = target(spec, volume);
            let slot = slot as u32;
            plan.mount_sources.push(&Step::CloneMountBeneath {
                slot,
                root: &c_path(&root)?,
                path: &c_path(&path)?,
                resolve,
            });
            // The runtime directory is often mounted `noexec`, as `/run` is on Debian.
            if matches!(volume.source, VolumeSource::Secret { mode: Some(mode), .. } if mode & 0o111 != 0) {
                plan.mount_sources.push(&Step::AllowExecution(slot));
            }
            plan.volumes.push(&Step::AttachBeneath {
                slot,
                root: &c_path(&target_root)?,
                path: &c_path(&target)?,
                resolve: target_resolve,
                read_only: volume.read_only,
                // An ID-mapped mount keeps the IDs on disk equal to those that the program sees, with or without an
                // image.
                id_mapped: spec.ids().is_some() && matches!(volume.source, VolumeSource::Persistent { .. }),
            });
        }
        edit_mounts::prepare(spec, plan)
    }

    fn drop_privileges(&self, spec: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        // Volumes inside the sandbox are covered by the sandbox's rule.
        let outside = spec.volumes.iter().filter(|volume| volume.target.is_absolute());
        for volume in outside.filter(|volume| !volume.read_only) {
            plan.writable.push(c_path(&volume.target)?);
        }
        for mount in plan.edit_mounts.iter().filter(|mount| !mount.is_read_only()) {
            if mount.container_path.is_absolute() {
                plan.writable.push(c_path(&mount.container_path)?);
            }
        }
        Ok(())
    }

    fn cleanup(&self, container: &ContainerId) {
        let directory = self.secrets.join(container.as_str());
        match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(container_id = %container, %error, "failed to remove the container's secrets");
            }
            _ => {}
        }
    }
}

fn c_path(path: &Path) -> Result<CString, Error> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    c_string("volumes", path.as_os_str().as_encoded_bytes())
}
