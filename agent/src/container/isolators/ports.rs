//! The `ports` isolator: a cgroup BPF program makes `bind(2)` outside the allocated ranges fail with `EPERM`.
//!
//! The program is attached to the v2 cgroup before any process runs in it, and lives as long as the cgroup,
//! independently of the agent. It applies to sockets created in that cgroup.
//!
//! Port 0 is allowed: the kernel then picks from the ephemeral range, which the configuration keeps apart from the
//! offered ports. Raw sockets would bypass the check, but containers lack `CAP_NET_RAW`. In its own network namespace,
//! a container may bind any port.

use std::collections::HashMap;
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_shim::bpf::{self, Hook};
use proffer_shim::namespace;

use super::{Error, Isolator, LaunchPlan, socket_matching_warning, system_error};
use crate::container::cgroups::{Cgroups, Unified, UpdateOutcome};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, Resources};

const HOOKS: [Hook; 2] = [Hook::Inet4Bind, Hook::Inet6Bind];
const PROGRAM_NAME: &str = "proffer_ports";
/// The maximum number of port ranges. Each takes four BPF instructions, and older kernels allow 4096 per program.
const RANGES_MAX: usize = 1000;
/// The BPF return value that allows the bind even without `CAP_NET_BIND_SERVICE` (Linux 5.12).
const ALLOW_PRIVILEGED: i32 = 3;
const ALLOW: i32 = 1;

#[derive(Debug)]
pub(super) struct PortsIsolator {
    unified: Arc<Unified>,
    /// The BPF return value for an allocated port: [`ALLOW_PRIVILEGED`] if the kernel supports it, or else [`ALLOW`].
    allow: i32,
    /// The cookie (the kernel's unique ID) of the host's network namespace, if the kernel reports it.
    host_cookie: Option<u64>,
    /// A warning if this host may not match sockets to their container's cgroup; see [`socket_matching_warning`].
    warning: Option<&'static str>,
    /// The BPF programs that all containers without ports share. Sharing keeps the number of the agent's descriptors
    /// low, which matters because every process spawn copies and closes them all.
    default_program: Arc<Programs>,
    attached: Mutex<HashMap<ContainerId, Arc<Programs>>>,
}

/// One program for each of [`HOOKS`].
type Programs = Vec<OwnedFd>;

impl PortsIsolator {
    pub(super) fn new(cgroups: &Cgroups) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("ports", reason);
        let no_cgroup2 = "cgroup2 is not mounted; mount it, for example on /sys/fs/cgroup/unified";
        let unified = cgroups
            .unified
            .clone()
            .ok_or_else(|| unenforceable(no_cgroup2.into()))?;
        let host_cookie = namespace::network_cookie().ok();
        let allow = [ALLOW_PRIVILEGED, ALLOW]
            .into_iter()
            .map(|allow| {
                bpf::load(Hook::Inet4Bind, PROGRAM_NAME, &program(&[1..=1], allow, host_cookie)).map(|_| allow)
            })
            .reduce(Result::or);
        let loaded = match allow {
            Some(Ok(allow)) => load(&[], allow, host_cookie).map(|default_program| (allow, default_program)),
            Some(Err(error)) => Err(error),
            None => return Err(unenforceable("the agent did not try to load a BPF program".into())),
        };
        let (allow, default_program) = loaded.map_err(|error| {
            unenforceable(format!(
                "failed to load a cgroup BPF program (CAP_BPF or root is needed): {error}"
            ))
        })?;
        Ok(PortsIsolator {
            unified,
            allow,
            host_cookie,
            warning: socket_matching_warning(cgroups),
            default_program: Arc::new(default_program),
            attached: Mutex::default(),
        })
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
        load(&ranges, self.allow, self.host_cookie)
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
        if self.allow == ALLOW {
            text.push_str("; ports below 1024 need CAP_NET_BIND_SERVICE on this kernel, which tasks do not have");
        }
        if self.host_cookie.is_none() {
            text.push_str("; also in a task's own network, as the kernel lacks SO_NETNS_COOKIE (Linux 5.14 is needed)");
        }
        text.push_str(self.warning.unwrap_or_default());
        EnforcementNote {
            isolator: "ports",
            text,
            enforced: self.warning.is_none() && self.host_cookie.is_some(),
        }
    }

    fn limit(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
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
        Ok(())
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
        Ok(UpdateOutcome::Complete)
    }

    fn cleanup(&self, container: &ContainerId) {
        self.attached.lock().remove(container);
    }
}

fn load(ranges: &[RangeInclusive<u16>], allow: i32, host_cookie: Option<u64>) -> io::Result<Programs> {
    let program = program(ranges, allow, host_cookie);
    HOOKS
        .iter()
        .map(|hook| bpf::load(*hook, PROGRAM_NAME, &program))
        .collect()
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

/// Builds the BPF program. It allows every bind outside the host network, and otherwise compares the port in `struct
/// bpf_sock_addr` with each range.
fn program(ranges: &[RangeInclusive<u16>], allow: i32, host_cookie: Option<u64>) -> Vec<[u8; 8]> {
    const LOAD_PORT: [u8; 8] = [0x61, 0x12, 24, 0, 0, 0, 0, 0];
    const TO_HOST_ORDER: [u8; 8] = [0xdc, 0x02, 0, 0, 16, 0, 0, 0];
    const SKIP_TWO_UNLESS_ZERO: [u8; 8] = [0x55, 0x02, 2, 0, 0, 0, 0, 0];
    const EXIT: [u8; 8] = [0x95, 0, 0, 0, 0, 0, 0, 0];
    let set_verdict = |value: i32| bpf::instruction(0xb7, 0x00, 0, value);
    let mut program = Vec::new();
    if let Some(host_cookie) = host_cookie {
        /// `bpf_get_netns_cookie`
        const GET_NETWORK_COOKIE: i32 = 122;
        program.extend([
            // The context is kept in r6 during the call.
            bpf::instruction(0xbf, 0x16, 0, 0),
            bpf::instruction(0x85, 0x00, 0, GET_NETWORK_COOKIE),
            // r1 = the host's cookie, in two instructions
            bpf::instruction(0x18, 0x01, 0, host_cookie as i32),
            bpf::instruction(0x00, 0x00, 0, (host_cookie >> 32) as i32),
            bpf::instruction(0x1d, 0x10, 2, 0),
            set_verdict(allow),
            EXIT,
            bpf::instruction(0xbf, 0x61, 0, 0),
        ]);
    }
    program.extend([LOAD_PORT, TO_HOST_ORDER, SKIP_TWO_UNLESS_ZERO, set_verdict(ALLOW), EXIT]);
    for range in ranges {
        program.push(bpf::instruction(0xa5, 0x02, 3, (*range.start()).into()));
        program.push(bpf::instruction(0x25, 0x02, 2, (*range.end()).into()));
        program.push(set_verdict(allow));
        program.push(EXIT);
    }
    program.extend([set_verdict(0), EXIT]);
    program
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

    #[test]
    fn the_program_is_the_measured_one() {
        let program = program(&[0x1234..=0x5678], ALLOW_PRIVILEGED, None);
        assert_eq!(program.len(), 5 + 4 + 2);
        assert_eq!(program[5], [0xa5, 2, 3, 0, 0x34, 0x12, 0, 0]);
        assert_eq!(program[6], [0x25, 2, 2, 0, 0x78, 0x56, 0, 0]);
        assert_eq!(program[7], [0xb7, 0, 0, 0, 3, 0, 0, 0]);
    }
}
