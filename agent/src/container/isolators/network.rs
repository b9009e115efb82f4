//! The `network` isolator: counts the packets and bytes (with IP headers) of a container's sockets, including loopback
//! traffic.
//!
//! Two BPF programs, shared by all containers, update per-cgroup counters in the kernel. Programs and counters live as
//! long as the cgroup.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use proffer_shim::bpf::{self, Hook};

use super::bpf_storage::BpfStorage;
use super::{Error, Isolator, LaunchPlan, socket_matching_warning, system_error};
use crate::container::cgroups::{Cgroups, Unified};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, Usage};

const PROGRAM_NAME: &str = "proffer_network";
/// Each BPF hook, with the index of its byte counter. The packet counter has the next index.
const HOOKS: [(Hook, i16); 2] = [(Hook::Ingress, 0), (Hook::Egress, 2)];

#[derive(Debug)]
pub(super) struct NetworkIsolator {
    unified: Arc<Unified>,
    programs: Vec<OwnedFd>,
    counters: BpfStorage,
    /// A warning if this host might fail to attribute sockets to their container's cgroup; see
    /// [`socket_matching_warning`].
    warning: Option<&'static str>,
}

impl NetworkIsolator {
    pub(super) fn new(cgroups: &Cgroups) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("network", reason);
        let no_cgroup2 = "traffic is not counted: cgroup2 is not mounted";
        let unified = cgroups
            .unified
            .clone()
            .ok_or_else(|| unenforceable(no_cgroup2.into()))?;
        let (counters, programs) = load()
            .map_err(|error| unenforceable(format!("traffic is not counted: failed to load a BPF program: {error}")))?;
        Ok(NetworkIsolator {
            unified,
            programs,
            counters,
            warning: socket_matching_warning(cgroups),
        })
    }
}

impl Isolator for NetworkIsolator {
    fn name(&self) -> &'static str {
        "network"
    }

    fn note(&self) -> EnforcementNote {
        EnforcementNote {
            isolator: "network",
            text: format!(
                "cgroup-BPF: bytes and packets of all sockets are counted{}",
                self.warning.unwrap_or_default()
            ),
            enforced: self.warning.is_none(),
        }
    }

    fn apply_limits(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        let directory = self.unified.open(&container.id)?;
        for ((hook, _), program) in HOOKS.iter().zip(&self.programs) {
            bpf::attach(directory.as_fd(), *hook, program.as_fd(), None)
                .map_err(system_error("attach the BPF program that counts traffic"))?;
        }
        self.counters.track(&container.id, &directory)
    }

    fn usage(&self, container: &ContainerId, usage: &mut Usage) -> Result<(), Error> {
        let Some(counters) = self.counters.read(&self.unified, container)? else {
            return Ok(());
        };
        let [received_bytes, received_packets, sent_bytes, sent_packets] = counters.map(Some);
        usage.network_received_bytes = received_bytes;
        usage.network_received_packets = received_packets;
        usage.network_sent_bytes = sent_bytes;
        usage.network_sent_packets = sent_packets;
        Ok(())
    }

    fn cleanup(&self, container: &ContainerId) {
        self.counters.forget(container);
    }
}

fn load() -> io::Result<(BpfStorage, Vec<OwnedFd>)> {
    let counters = BpfStorage::new(PROGRAM_NAME, Hook::Ingress)?;
    let map = counters.map();
    let programs = HOOKS
        .iter()
        .map(|(hook, counter)| bpf::load(*hook, PROGRAM_NAME, &program(map.as_raw_fd(), *counter)))
        .collect::<io::Result<_>>()?;
    Ok((counters, programs))
}

/// Builds the BPF program, which adds the packet length (the first field of `struct __sk_buff`) to one counter and 1 to
/// the next.
fn program(map: i32, counter: i16) -> [[u8; 8]; 11] {
    /// `bpf_get_local_storage`
    const GET_LOCAL_STORAGE: i32 = 81;
    [
        bpf::instruction(0xbf, 0x16, 0, 0),
        // r1 = the map, in two instructions
        bpf::instruction(0x18, 0x11, 0, map),
        bpf::instruction(0x00, 0x00, 0, 0),
        bpf::instruction(0xb7, 0x02, 0, 0),
        bpf::instruction(0x85, 0x00, 0, GET_LOCAL_STORAGE),
        bpf::instruction(0x61, 0x61, 0, 0),
        // *(u64 *)(r0 + offset) += r1, atomically
        bpf::instruction(0xdb, 0x10, counter * 8, 0),
        bpf::instruction(0xb7, 0x01, 0, 1),
        bpf::instruction(0xdb, 0x10, counter * 8 + 8, 0),
        // Every packet passes.
        bpf::instruction(0xb7, 0x00, 0, 1),
        bpf::instruction(0x95, 0x00, 0, 0),
    ]
}
