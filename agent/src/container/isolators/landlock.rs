//! The `landlock` isolator: regardless of file permissions, a task can write only to its sandbox, `/tmp`, `/dev`, its
//! volumes and paths that the operator adds. It cannot connect to abstract Unix sockets outside the container.
//!
//! Reads are left to file permissions, and `/proc` stays writable as far as the kernel allows. The rules are created
//! inside the container's mount namespace, in microseconds. See Linux, Documentation/userspace-api/landlock.rst.

use std::ffi::CString;

use proffer_shim::landlock;
use proffer_shim::plan::Step;

use super::{Config, Error, Isolator, LaunchPlan, c_string};
use crate::spec::{ContainerSpec, EnforcementNote, VolumeSource};

/// `LANDLOCK_ACCESS_FS_*`.
const WRITE_FILE: u64 = 1 << 1;
const REMOVE: u64 = 0b11 << 4;
/// The rights to create directories, files, sockets, FIFOs and symlinks, but not devices.
const CREATE: u64 = 1 << 7 | 1 << 8 | 1 << 9 | 1 << 10 | 1 << 12;
const CREATE_DEVICES: u64 = 1 << 6 | 1 << 11;
/// The right to rename and link across directories. Before Linux 5.19 it cannot be granted, so these operations always
/// fail, which breaks programs.
const REFER: u64 = 1 << 13;
const TRUNCATE: u64 = 1 << 14;
const IOCTL_DEVICE: u64 = 1 << 15;
/// `LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET`.
const ABSTRACT_SOCKETS: u64 = 1;

#[derive(Debug)]
pub(super) struct LandlockIsolator {
    version: u32,
    has_pid_namespaces: bool,
    /// The operator's additional writable paths.
    writable: Vec<CString>,
}

impl LandlockIsolator {
    pub(super) fn new(config: &Config) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("landlock", reason);
        let version = landlock::version().map_err(|error| {
            unenforceable(format!(
                "the kernel has no landlock ({error}); Linux 5.19 or newer is needed, with landlock in `lsm=`"
            ))
        })?;
        if version < 2 {
            return Err(unenforceable(format!(
                "the kernel has version {version} of landlock; 2 is needed (Linux 5.19)"
            )));
        }
        let writable = config.policy.writable.iter();
        let writable = writable.map(|path| c_string("writable", path.as_os_str().as_encoded_bytes()));
        Ok(LandlockIsolator {
            version,
            has_pid_namespaces: config.isolation.iter().any(|name| name == "namespaces"),
            writable: writable.collect::<Result<_, _>>()?,
        })
    }

    /// Returns true if the container has its own processes, root file system, users and abstract sockets, and mounts
    /// no host path, which could be the host's `/proc`.
    fn is_confined_by_namespaces(&self, container: &ContainerSpec) -> bool {
        let mut volumes = container.volumes.iter();
        let has_host_volume = volumes.any(|volume| matches!(volume.source, VolumeSource::Host { .. }));
        self.has_pid_namespaces && container.ids().is_some() && container.network.is_some() && !has_host_volume
    }

    fn handled_rights(&self) -> u64 {
        let newer = [(3, TRUNCATE), (5, IOCTL_DEVICE)];
        let newer = newer.iter().filter(|(since, _)| self.version >= *since);
        newer.fold(
            WRITE_FILE | REMOVE | CREATE | CREATE_DEVICES | REFER,
            |rights, (_, right)| rights | right,
        )
    }
}

impl Isolator for LandlockIsolator {
    fn name(&self) -> &'static str {
        "landlock"
    }

    fn note(&self) -> EnforcementNote {
        let mut text = format!(
            "landlock {}: files are writable only in the sandbox, /tmp, /dev, volumes",
            self.version
        );
        for path in &self.writable {
            text.push_str(", ");
            text.push_str(&path.to_string_lossy());
        }
        for (since, missing) in [(3, "truncation by path"), (6, "abstract unix sockets")] {
            if self.version < since {
                text.push_str("; not restricted on this kernel: ");
                text.push_str(missing);
            }
        }
        EnforcementNote::enforced("landlock", text)
    }

    fn drop_privileges(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        // Each exec gets a Landlock domain of its own, from which a debugger cannot attach to the container's program.
        // So a container that needs no rules gets none.
        if self.is_confined_by_namespaces(container) {
            return Ok(());
        }
        let handled_rights = self.handled_rights();
        plan.rules.push(&Step::CreateRuleset {
            files: handled_rights,
            scoped: if self.version >= 6 { ABSTRACT_SOCKETS } else { 0 },
        });
        let mut allow = |path: &std::ffi::CStr, files: u64| {
            plan.rules.push(&Step::AllowPath {
                path,
                files: files & handled_rights,
            });
        };
        let write_rights = WRITE_FILE | REMOVE | CREATE | REFER | TRUNCATE;
        if container.image.is_some() {
            // With an image, the root file system is private to the container, so all of it may be written. Host paths
            // in it are protected by read-only mounts.
            allow(c"/", write_rights | IOCTL_DEVICE);
            plan.confinement.push(&Step::NoNewPrivileges);
            plan.confinement.push(&Step::EnforceRuleset);
            return Ok(());
        }
        allow(
            &c_string("sandbox", container.sandbox.as_os_str().as_encoded_bytes())?,
            write_rights,
        );
        allow(c"/tmp", write_rights);
        allow(c"/dev", write_rights | IOCTL_DEVICE);
        allow(c"/proc", WRITE_FILE | TRUNCATE);
        // A path that has disappeared, such as an unmounted disk, must not fail the launch.
        let writable = self.writable.iter().filter(|path| exists(path));
        for path in writable.chain(&plan.writable) {
            allow(path, write_rights);
        }
        // Landlock requires this of unprivileged processes.
        plan.confinement.push(&Step::NoNewPrivileges);
        plan.confinement.push(&Step::EnforceRuleset);
        Ok(())
    }
}

fn exists(path: &CString) -> bool {
    rustix::fs::access(path.as_c_str(), rustix::fs::Access::EXISTS).is_ok()
}
