//! The BPF programs of the `ports` isolator, and the layout of their per-cgroup storage.
//!
//! | bytes | content |
//! |---|---|
//! | 0 to 3 | the number of refused binds |
//! | 4 to 15 | the first six refused ports |
//! | 16 to 31 | the first eight ports that were bound to the task address instead of a wildcard |
//!
//! The programs get a `struct bpf_sock_addr` (linux/bpf.h).

use std::net::Ipv4Addr;
use std::ops::{Range, RangeInclusive};

use proffer_shim::bpf::{Hook, map};

use crate::container::assembler::{
    ADD_K, ALWAYS, AT_MOST_K_32, ATOMIC_ADD_32, Assembler, CALL, EQUAL_K_32, EQUAL_X, FRAME, FROM_BIG_ENDIAN, IPV4,
    IPV6, Jump, LESS_K_32, LOAD_16, LOAD_32, MAPPED, MOVE_K, MOVE_X, NOT_EQUAL_K_32, NOT_EQUAL_X, PORT, STORE_16,
    STORE_32,
};
use crate::spec::RefusedBinds;

/// The return value that allows a bind even without `CAP_NET_BIND_SERVICE` (Linux 5.12).
pub(super) const ALLOW_PRIVILEGED: i32 = 3;
pub(super) const ALLOW: i32 = 1;
const REFUSE: i32 = 0;

const REFUSED_PORTS: Range<i16> = 4..16;
const REBOUND_PORTS: Range<i16> = 16..32;

/// The numbers of the helper functions of bpf-helpers(7).
const GETSOCKOPT: i32 = 57;
const GET_LOCAL_STORAGE: i32 = 81;
const GET_NETNS_COOKIE: i32 = 122;

/// The registers that keep the context and the port across calls.
const CONTEXT: u8 = 6;
const PORT_NUMBER: u8 = 7;

/// The settings that all programs of an agent share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    /// The return value for an allocated port.
    pub(super) allow: i32,
    /// The cookie (the kernel's unique ID) of the host's network namespace, if the kernel reports it.
    pub(super) host_cookie: Option<u64>,
    /// The descriptor of the storage map.
    pub(super) map: i32,
    /// The address that replaces a wildcard.
    pub(super) task_address: Option<Ipv4Addr>,
}

/// Builds the program for a bind hook. It allows a bind outside the host network, to port 0, or to a port in `ranges`.
/// It refuses any other bind, and records the port.
pub(super) fn bind(hook: Hook, ranges: &[RangeInclusive<u16>], settings: Settings) -> Vec<[u8; 8]> {
    let mut code = Assembler::default();
    code.load_port(settings.host_cookie, settings.allow);
    code.push(NOT_EQUAL_K_32, (PORT_NUMBER, 0), 2, 0);
    code.exit(ALLOW);
    let mut allocated = Vec::new();
    for range in ranges {
        code.push(LESS_K_32, (PORT_NUMBER, 0), 1, (*range.start()).into());
        allocated.push(code.jump(AT_MOST_K_32, (PORT_NUMBER, 0), (*range.end()).into()));
    }
    code.get_storage(settings.map);
    code.push(MOVE_K, (1, 0), 0, 1);
    code.push(ATOMIC_ADD_32, (0, 1), 0, 0);
    code.record_port(REFUSED_PORTS);
    code.exit(REFUSE);
    // The verifier rejects unreachable instructions.
    if allocated.is_empty() {
        return code.0;
    }
    code.patch_jumps(allocated);
    if let Some(address) = settings.task_address {
        let unchanged = code.jump_unless_wildcard(hook);
        code.set_address(hook, address);
        code.get_storage(settings.map);
        code.record_port(REBOUND_PORTS);
        code.patch_jumps(unchanged);
    }
    code.exit(settings.allow);
    code.0
}

/// Builds the program for a connect hook. It redirects 127.0.0.1 to `address` for the ports that [`bind`] has moved
/// there, so that a container still reaches its own servers as `localhost`.
pub(super) fn connect(hook: Hook, address: Ipv4Addr, settings: Settings) -> Vec<[u8; 8]> {
    let mut code = Assembler::default();
    code.load_port(settings.host_cookie, ALLOW);
    let localhost = word(Ipv4Addr::LOCALHOST);
    let mut unchanged = match is_ipv6(hook) {
        true => code.jump_unless_equal(IPV6.into_iter().zip([0, 0, MAPPED, localhost])),
        false => code.jump_unless_equal([(IPV4, localhost)]),
    };
    // Port 0 would match an empty slot.
    unchanged.push(code.jump(EQUAL_K_32, (PORT_NUMBER, 0), 0));
    code.get_storage(settings.map);
    let mut rebound = Vec::new();
    for slot in REBOUND_PORTS.step_by(2) {
        code.push(LOAD_16, (1, 0), slot, 0);
        rebound.push(code.jump(EQUAL_X, (1, PORT_NUMBER), 0));
    }
    code.patch_jumps(unchanged);
    code.exit(ALLOW);
    code.patch_jumps(rebound);
    code.set_address(hook, address);
    code.exit(ALLOW);
    code.0
}

/// Decodes the storage of a cgroup.
pub(super) fn refused_binds(storage: [u64; map::COUNTERS]) -> Option<RefusedBinds> {
    let bytes: Vec<u8> = storage.into_iter().flat_map(u64::to_ne_bytes).collect();
    let slots = REFUSED_PORTS.step_by(2).map(|slot| slot as usize);
    let ports = slots.map(|slot| u16::from_ne_bytes([bytes[slot], bytes[slot + 1]]));
    let ports: Vec<u16> = ports.filter(|port| *port != 0).collect();
    let attempts = u32::from_ne_bytes(*bytes.first_chunk()?);
    (!ports.is_empty()).then_some(RefusedBinds { attempts, ports })
}

fn is_ipv6(hook: Hook) -> bool {
    matches!(hook, Hook::Inet6Bind | Hook::Inet6Connect)
}

/// Returns an address as a program loads it from memory.
fn word(address: Ipv4Addr) -> i32 {
    i32::from_ne_bytes(address.octets())
}

impl Assembler {
    /// Sets [`CONTEXT`] and [`PORT_NUMBER`]. Outside the host's network, exits with `verdict`.
    fn load_port(&mut self, host_cookie: Option<u64>, verdict: i32) {
        self.push(MOVE_X, (CONTEXT, 1), 0, 0);
        if let Some(cookie) = host_cookie {
            self.push(CALL, (0, 0), 0, GET_NETNS_COOKIE);
            self.load_wide(1, cookie);
            self.push(EQUAL_X, (0, 1), 2, 0);
            self.exit(verdict);
        }
        self.push(LOAD_32, (PORT_NUMBER, CONTEXT), PORT, 0);
        self.push(FROM_BIG_ENDIAN, (PORT_NUMBER, 0), 0, 16);
    }

    /// Points r0 to the storage of the cgroup that the program is attached to.
    fn get_storage(&mut self, map: i32) {
        self.load_map(map);
        self.push(MOVE_K, (2, 0), 0, 0);
        self.push(CALL, (0, 0), 0, GET_LOCAL_STORAGE);
    }

    /// Writes the port to the first empty slot of the storage, unless a slot has it. Of two concurrent binds, one may
    /// overwrite the other.
    fn record_port(&mut self, slots: Range<i16>) {
        let mut done = Vec::new();
        for slot in slots.step_by(2) {
            self.push(LOAD_16, (1, 0), slot, 0);
            self.push(EQUAL_K_32, (1, 0), 1, 0);
            self.push(NOT_EQUAL_X, (1, PORT_NUMBER), 2, 0);
            self.push(STORE_16, (0, PORT_NUMBER), slot, 0);
            done.push(self.jump(ALWAYS, (0, 0), 0));
        }
        self.patch_jumps(done);
    }

    /// Returns jumps that are taken unless each word of the context has its value.
    fn jump_unless_equal(&mut self, words: impl IntoIterator<Item = (i16, i32)>) -> Vec<Jump> {
        let compare = |(offset, value)| {
            self.push(LOAD_32, (1, CONTEXT), offset, 0);
            self.jump(NOT_EQUAL_K_32, (1, 0), value)
        };
        words.into_iter().map(compare).collect()
    }

    /// Returns jumps that are taken unless the bind covers all IPv4 addresses.
    fn jump_unless_wildcard(&mut self, hook: Hook) -> Vec<Jump> {
        if !is_ipv6(hook) {
            return self.jump_unless_equal([(IPV4, 0)]);
        }
        let mut jumps = self.jump_unless_equal([(IPV6[0], 0), (IPV6[1], 0), (IPV6[3], 0)]);
        self.push(LOAD_32, (1, CONTEXT), IPV6[2], 0);
        self.push(EQUAL_K_32, (1, 0), 1, MAPPED);
        jumps.push(self.jump(NOT_EQUAL_K_32, (1, 0), 0));
        // A socket with IPV6_V6ONLY cannot bind a mapped address. Before Linux 6.1 the helper fails and returns zeros.
        self.push(MOVE_X, (1, CONTEXT), 0, 0);
        self.push(MOVE_K, (2, 0), 0, 0);
        self.push(STORE_32, (FRAME, 2), -4, 0);
        self.push(MOVE_K, (2, 0), 0, libc::IPPROTO_IPV6);
        self.push(MOVE_K, (3, 0), 0, libc::IPV6_V6ONLY);
        self.push(MOVE_X, (4, FRAME), 0, 0);
        self.push(ADD_K, (4, 0), 0, -4);
        self.push(MOVE_K, (5, 0), 0, 4);
        self.push(CALL, (0, 0), 0, GETSOCKOPT);
        self.push(LOAD_32, (1, FRAME), -4, 0);
        jumps.push(self.jump(NOT_EQUAL_K_32, (1, 0), 0));
        jumps
    }

    /// Replaces the address in the context. The first two words of an IPv6 address must be zero.
    fn set_address(&mut self, hook: Hook, address: Ipv4Addr) {
        let words: &[_] = match is_ipv6(hook) {
            true => &[(IPV6[2], MAPPED), (IPV6[3], word(address))],
            false => &[(IPV4, word(address))],
        };
        for (offset, value) in words {
            self.push(MOVE_K, (1, 0), 0, *value);
            self.push(STORE_32, (CONTEXT, 1), *offset, 0);
        }
    }
}
