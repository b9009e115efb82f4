//! The `ports` isolator: a cgroup BPF program makes `bind(2)` outside the allocated ranges fail with `EPERM`.
//!
//! The program is attached to the v2 cgroup before any process runs in it, and lives as long as the cgroup,
//! independently of the agent. It applies to sockets created in that cgroup.
//!
//! Port 0 is allowed: the kernel then picks from the ephemeral range, which the configuration keeps apart from the
//! offered ports. Raw sockets would bypass the check, but containers lack `CAP_NET_RAW`. In its own network namespace,
//! a container may bind any port.
//!
//! The program records the binds that it refuses. If the agent has `--task-address`, the program also rewrites binds: a
//! bind of an allocated port on the wildcard address goes to the task address instead. Several agents on one host can
//! then offer the same ports.

mod program;

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_shim::bpf::{self, Hook};
use proffer_shim::namespace;

use self::program::{ALLOW, ALLOW_PRIVILEGED, Settings};
use super::bpf_storage::BpfStorage;
use super::{Error, Isolator, LaunchPlan, socket_matching_warning, system_error};
use crate::container::cgroups::{Cgroups, Unified, UpdateOutcome};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, RefusedBinds, Resources};

const HOOKS: [Hook; 2] = [Hook::Inet4Bind, Hook::Inet6Bind];
const CONNECT_HOOKS: [Hook; 2] = [Hook::Inet4Connect, Hook::Inet6Connect];
const PROGRAM_NAME: &str = "proffer_ports";
/// The maximum number of port ranges. Each takes two BPF instructions.
const RANGES_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct PortsIsolator {
    unified: Arc<Unified>,
    settings: Settings,
    storage: BpfStorage,
    /// A warning if this host may not match sockets to their container's cgroup; see [`socket_matching_warning`].
    warning: Option<&'static str>,
    /// The BPF programs that all containers without ports share. Sharing keeps the number of the agent's descriptors
    /// low, which matters because every process spawn copies and closes them all.
    default_program: Arc<Programs>,
    /// One program for each of [`CONNECT_HOOKS`], which all containers share. Empty without a task address.
    connect_programs: Vec<OwnedFd>,
    attached: Mutex<HashMap<ContainerId, Arc<Programs>>>,
}

/// One program for each of [`HOOKS`].
type Programs = Vec<OwnedFd>;

impl PortsIsolator {
    pub(super) fn new(cgroups: &Cgroups, task_address: Option<Ipv4Addr>) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("ports", reason);
        let no_cgroup2 = "cgroup2 is not mounted; mount it, for example on /sys/fs/cgroup/unified";
        let unified = cgroups
            .unified
            .clone()
            .ok_or_else(|| unenforceable(no_cgroup2.into()))?;
        Self::load(unified, socket_matching_warning(cgroups), task_address).map_err(|error| {
            unenforceable(format!(
                "failed to load a cgroup BPF program (CAP_BPF or root is needed): {error}"
            ))
        })
    }

    fn load(unified: Arc<Unified>, warning: Option<&'static str>, task_address: Option<Ipv4Addr>) -> io::Result<Self> {
        let storage = BpfStorage::new(PROGRAM_NAME, Hook::Inet4Bind)?;
        let mut settings = Settings {
            allow: ALLOW_PRIVILEGED,
            host_cookie: namespace::network_cookie().ok(),
            map: storage.map().as_raw_fd(),
            task_address,
        };
        // Loads a test program, because kernels before 5.12 reject the return value `ALLOW_PRIVILEGED`.
        if load(&[1..=1], settings).is_err() {
            settings.allow = ALLOW;
            load(&[1..=1], settings)?;
        }
        let connect_programs = task_address.into_iter().flat_map(|address| {
            CONNECT_HOOKS.map(|hook| bpf::load(hook, PROGRAM_NAME, &program::connect(hook, address, settings)))
        });
        Ok(PortsIsolator {
            unified,
            settings,
            warning,
            default_program: Arc::new(load(&[], settings)?),
            connect_programs: connect_programs.collect::<io::Result<_>>()?,
            storage,
            attached: Mutex::default(),
        })
    }

    /// Attaches the connect programs. They are never replaced, because they do not depend on the ports.
    fn attach_connect_programs(&self, cgroup: &OwnedFd) -> Result<(), Error> {
        for (hook, program) in CONNECT_HOOKS.iter().zip(&self.connect_programs) {
            let found = bpf::attached(cgroup.as_fd(), *hook, PROGRAM_NAME);
            if found
                .map_err(system_error("find the BPF program for ports"))?
                .is_empty()
            {
                bpf::attach(cgroup.as_fd(), *hook, program.as_fd(), None)
                    .map_err(system_error("attach the BPF program for ports"))?;
            }
        }
        Ok(())
    }

    fn programs(&self, ports: &[RangeInclusive<u16>]) -> Result<Arc<Programs>, Error> {
        let ranges = normalize(ports);
        if ranges.is_empty() {
            return Ok(Arc::clone(&self.default_program));
        }
        if ranges.len() > RANGES_MAX {
            let reason = format!("{} separate ranges exceed the limit of {RANGES_MAX}", ranges.len());
            return Err(Error::rejected("ports", reason));
        }
        load(&ranges, self.settings)
            .map(Arc::new)
            .map_err(system_error("load the BPF program for ports"))
    }
}

impl Isolator for PortsIsolator {
    fn name(&self) -> &'static str {
        "ports"
    }

    fn note(&self) -> EnforcementNote {
        let mut text = String::from("cgroup-BPF: bind outside the allocated ranges fails with EPERM");
        if self.settings.allow == ALLOW {
            text.push_str("; ports below 1024 need CAP_NET_BIND_SERVICE on this kernel, which tasks do not have");
        }
        if self.settings.host_cookie.is_none() {
            text.push_str("; also in a task's own network, as the kernel lacks SO_NETNS_COOKIE (Linux 5.14 is needed)");
        }
        text.push_str(self.warning.unwrap_or_default());
        EnforcementNote {
            isolator: "ports",
            text,
            enforced: self.warning.is_none() && self.settings.host_cookie.is_some(),
        }
    }

    fn apply_limits(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        if container.id.pod().is_some() {
            // The pod's programs apply to all its containers.
            return Ok(());
        }
        let programs = self.programs(&container.resources.ports)?;
        let directory = self.unified.open(&container.id)?;
        for (hook, program) in HOOKS.iter().zip(programs.iter()) {
            bpf::attach(directory.as_fd(), *hook, program.as_fd(), None)
                .map_err(system_error("attach the BPF program for ports"))?;
        }
        self.attached.lock().insert(container.id.clone(), programs);
        self.attach_connect_programs(&directory)?;
        self.storage.track(&container.id, &directory)
    }

    fn update(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        let programs = self.programs(&resources.ports)?;
        let directory = self.unified.open(container)?;
        let old = self.attached.lock().remove(container);
        for (index, (hook, program)) in HOOKS.iter().zip(programs.iter()).enumerate() {
            // After an agent restart, query the kernel for the attached program.
            let found = match &old {
                Some(_) => Vec::new(),
                None => bpf::attached(directory.as_fd(), *hook, PROGRAM_NAME)
                    .map_err(system_error("find the BPF program for ports"))?,
            };
            let old = old.as_ref().and_then(|programs| programs.get(index)).or(found.first());
            bpf::attach(directory.as_fd(), *hook, program.as_fd(), old.map(AsFd::as_fd))
                .map_err(system_error("replace the BPF program for ports"))?;
        }
        self.attached.lock().insert(container.clone(), programs);
        self.attach_connect_programs(&directory)?;
        self.storage.track(container, &directory)?;
        Ok(UpdateOutcome::Complete)
    }

    fn refused_binds(&self, container: &ContainerId) -> Option<RefusedBinds> {
        let pod = container.pod();
        let storage = self.storage.read(&self.unified, pod.as_ref().unwrap_or(container));
        let storage = storage.inspect_err(|error| tracing::debug!(%error, "failed to read the refused binds"));
        program::refused_binds(storage.ok()??)
    }

    fn cleanup(&self, container: &ContainerId) {
        self.attached.lock().remove(container);
        self.storage.forget(container);
    }
}

fn load(ranges: &[RangeInclusive<u16>], settings: Settings) -> io::Result<Programs> {
    let load = |hook| bpf::load(hook, PROGRAM_NAME, &program::bind(hook, ranges, settings));
    HOOKS.into_iter().map(load).collect()
}

/// Sorts and merges the ranges, and drops empty ones and port 0.
fn normalize(ports: &[RangeInclusive<u16>]) -> Vec<RangeInclusive<u16>> {
    let mut ranges: Vec<_> = ports
        .iter()
        .map(|range| (*range.start()).max(1)..=*range.end())
        .filter(|range| !range.is_empty())
        .collect();
    ranges.sort_by_key(|range| *range.start());
    let mut merged: Vec<RangeInclusive<u16>> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match merged.last_mut() {
            Some(last) if u32::from(*range.start()) <= u32::from(*last.end()) + 1 => {
                *last = *last.start()..=(*last.end()).max(*range.end());
            }
            _ => merged.push(range),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_merged_in_order() {
        assert_eq!(normalize(&[10..=20, 5..=7, 21..=30, 15..=16, 0..=0]), [5..=7, 10..=30]);
        assert_eq!(normalize(&[0..=65535, 1..=2]), [1..=65535]);
        #[allow(clippy::reversed_empty_ranges)]
        let reversed = 9..=3;
        assert_eq!(normalize(&[reversed]), []);
    }
}
