//! The BPF programs of private ports. They are attached to the parent cgroup of all containers.
//!
//! | hook | job |
//! |---|---|
//! | egress | drops SYNs and datagrams to a private port that does not allow the sender's role |
//! | connect | makes the same decision earlier, so that `connect(2)` fails at once |
//! | ingress | drops packets to a private port, unless the sender's host has made that decision, or `networks` allows it |

use proffer_shim::bpf::Hook;

use super::entries::{ADDRESS, FIXED_BITS, ID, INCOMING, KEY_PORT, KIND, Kind, OUTGOING, OWN_NETWORK};
use crate::container::assembler::{
    ADD_K, ALWAYS, AND_K, AT_LEAST_X, ATOMIC_ADD_32, Assembler, CALL, EQUAL_K, EQUAL_K_32, EQUAL_X, FRAME,
    FROM_BIG_ENDIAN, IPV4, IPV6, Jump, LESS_K_32, LOAD_8, LOAD_16, LOAD_32, LOAD_64, MAPPED, MOVE_K, MOVE_X,
    NOT_EQUAL_K, NOT_EQUAL_K_32, PORT, SHIFT_LEFT_K, STORE_16, STORE_32, STORE_64, STORE_K_16, STORE_K_32, STORE_K_64,
};

/// In the order in which they are attached: senders are checked before a receiver relies on that.
pub(super) const HOOKS: [Hook; 4] = [Hook::Egress, Hook::Inet4Connect, Hook::Inet6Connect, Hook::Ingress];

/// The numbers of the helper functions of bpf-helpers(7).
const MAP_LOOKUP: i32 = 1;
const LOAD_BYTES: i32 = 26;
const SOCKET_ANCESTOR_CGROUP: i32 = 83;
const FULL_SOCKET: i32 = 95;
const CURRENT_ANCESTOR_CGROUP: i32 = 123;

/// Offsets in `struct __sk_buff` and `struct bpf_sock` (linux/bpf.h).
const INPUT_INTERFACE: i16 = 36;
const OUTPUT_INTERFACE: i16 = 40;
const SOCKET: i16 = 168;
const SOCKET_PROTOCOL: i16 = 12;
const SOCKET_PORT: i16 = 44;
const SOCKET_STATE: i16 = 72;

const TCP_SYN_SENT: i32 = 2;
const TCP_LISTEN: i32 = 10;
const LOOPBACK_INTERFACE: i32 = 1;
const CGROUP_DEPTH_MAX: i32 = 32;

/// The registers that survive calls. [`CONTAINER`] holds a cgroup id, and later the address of the container's entry.
const CONTEXT: u8 = 6;
const PORT_NUMBER: u8 = 7;
const NUMBER: u8 = 8;
const CONTAINER: u8 = 9;

/// Offsets on the stack.
const KEY: i16 = -32;
const DESTINATION: i16 = -48;
const SOURCE: i16 = -64;
const HEADER: i16 = -104;

/// Builds the program of a hook. `root` is the id of the cgroup that it is attached to.
pub(super) fn build(hook: Hook, map: i32, root: u64) -> Vec<[u8; 8]> {
    let mut program = Program {
        code: Assembler::default(),
        hook,
        map,
        root,
        pass: Vec::new(),
        refuse: Vec::new(),
    };
    program.code.push(MOVE_X, (CONTEXT, 1), 0, 0);
    match hook {
        Hook::Ingress => program.ingress(),
        Hook::Egress => program.egress(),
        _ => program.connect(),
    }
    program.code.patch_jumps(program.refuse);
    program.code.exit(0);
    program.code.patch_jumps(program.pass);
    program.code.exit(1);
    program.code.0
}

struct Program {
    code: Assembler,
    hook: Hook,
    map: i32,
    root: u64,
    /// The jumps to the two verdicts. The code also refuses if it runs to its end.
    pass: Vec<Jump>,
    refuse: Vec<Jump>,
}

impl Program {
    fn connect(&mut self) {
        self.code.push(LOAD_32, (PORT_NUMBER, CONTEXT), PORT, 0);
        self.code.push(FROM_BIG_ENDIAN, (PORT_NUMBER, 0), 0, 16);
        if self.hook == Hook::Inet4Connect {
            self.store_mapped(DESTINATION, (CONTEXT, IPV4));
        } else {
            for offset in IPV6 {
                self.code.push(LOAD_32, (1, CONTEXT), offset, 0);
                self.code.push(STORE_32, (FRAME, 1), DESTINATION + offset - IPV6[0], 0);
            }
        }
        self.check_sender();
    }

    fn egress(&mut self) {
        self.load_socket(TCP_SYN_SENT);
        // The receiver refuses what cannot be parsed here.
        let other_protocol = self.read_addresses();
        self.pass.push(other_protocol);
        self.code.push(MOVE_X, (2, NUMBER), 0, 0);
        self.load_bytes(4);
        self.code.push(LOAD_16, (PORT_NUMBER, FRAME), HEADER + 2, 0);
        self.code.push(FROM_BIG_ENDIAN, (PORT_NUMBER, 0), 0, 16);
        self.check_sender();
    }

    /// Decides whether the container may send to [`DESTINATION`] and [`PORT_NUMBER`].
    fn check_sender(&mut self) {
        self.look_up(Kind::Endpoint, Some(PORT_NUMBER), None, Some(DESTINATION));
        self.pass_if(EQUAL_K, (0, 0), 0);
        self.code.push(LOAD_64, (NUMBER, 0), 0, 0);
        self.find_cgroup();
        self.find_container();
        let host_network = self.jump_if_host_network();
        if self.hook == Hook::Egress {
            self.code.push(LOAD_32, (1, CONTEXT), OUTPUT_INTERFACE, 0);
            self.pass_if(EQUAL_K_32, (1, 0), LOOPBACK_INTERFACE);
        } else {
            // This may be the container's own loopback. The egress program knows.
            self.code.push(LOAD_8, (1, FRAME), DESTINATION + 12, 0);
            self.pass_if(EQUAL_K_32, (1, 0), 127);
            self.pass_if(EQUAL_K_32, (1, 0), 0);
        }
        self.code.patch_jumps([host_network]);
        self.code.push(LOAD_64, (1, CONTAINER), 0, 0);
        self.code.push(STORE_64, (FRAME, 1), SOURCE, 0);
        self.code.push(STORE_K_64, (FRAME, 0), SOURCE + 8, 0);
        self.look_up(Kind::Allowed, None, Some(NUMBER), Some(SOURCE));
        self.pass_if(NOT_EQUAL_K, (0, 0), 0);
        self.record(OUTGOING, DESTINATION);
    }

    fn ingress(&mut self) {
        self.load_socket(TCP_LISTEN);
        self.code.push(LOAD_32, (PORT_NUMBER, 0), SOCKET_PORT, 0);
        self.look_up(Kind::Port, Some(PORT_NUMBER), None, None);
        self.pass_if(EQUAL_K, (0, 0), 0);
        let other_protocol = self.read_addresses();
        let parsed = self.code.jump(ALWAYS, (0, 0), 0);
        // The sender has not checked a packet with IPv6 extension headers. No peer is admitted to the address zero.
        self.code.patch_jumps([other_protocol]);
        self.code.push(STORE_K_64, (FRAME, 0), DESTINATION, 0);
        self.code.push(STORE_K_64, (FRAME, 0), DESTINATION + 8, 0);
        self.code.patch_jumps([parsed]);
        self.find_cgroup();
        self.look_up(Kind::Server, Some(PORT_NUMBER), Some(CONTAINER), Some(DESTINATION));
        self.pass_if(EQUAL_K, (0, 0), 0);
        self.code.push(LOAD_64, (NUMBER, 0), 0, 0);

        self.look_up(Kind::Peer, None, None, Some(SOURCE));
        let outside = self.code.jump(EQUAL_K, (0, 0), 0);
        self.code.push(LOAD_64, (1, 0), 0, 0);
        self.pass_if(AT_LEAST_X, (1, NUMBER), 0);
        let unconfirmed = self.code.jump(ALWAYS, (0, 0), 0);
        self.code.patch_jumps([outside]);
        self.look_up(Kind::Network, Some(PORT_NUMBER), Some(CONTAINER), Some(SOURCE));
        let unlisted = self.code.jump(EQUAL_K, (0, 0), 0);
        self.code.push(LOAD_64, (1, 0), 0, 0);
        self.pass_if(NOT_EQUAL_K, (1, 0), 0);
        self.code.patch_jumps([unconfirmed, unlisted]);

        self.find_container();
        let host_network = self.jump_if_host_network();
        self.code.push(LOAD_32, (1, CONTEXT), INPUT_INTERFACE, 0);
        self.pass_if(EQUAL_K_32, (1, 0), LOOPBACK_INTERFACE);
        self.code.patch_jumps([host_network]);
        self.record(INCOMING, SOURCE);
    }

    /// Points r0 to the packet's socket. Passes the packets of a TCP socket in any other state than `state`.
    fn load_socket(&mut self, state: i32) {
        self.code.push(LOAD_64, (1, CONTEXT), SOCKET, 0);
        self.pass_if(EQUAL_K, (1, 0), 0);
        self.code.push(CALL, (0, 0), 0, FULL_SOCKET);
        self.pass_if(EQUAL_K, (0, 0), 0);
        self.code.push(LOAD_32, (1, 0), SOCKET_PROTOCOL, 0);
        let datagram = self.code.jump(NOT_EQUAL_K_32, (1, 0), libc::IPPROTO_TCP);
        self.code.push(LOAD_32, (1, 0), SOCKET_STATE, 0);
        self.pass_if(NOT_EQUAL_K_32, (1, 0), state);
        self.code.patch_jumps([datagram]);
    }

    /// Sets [`SOURCE`] and [`DESTINATION`], and [`NUMBER`] to the length of the IP header. Returns a jump that is taken
    /// unless TCP or UDP follows.
    fn read_addresses(&mut self) -> Jump {
        self.code.push(MOVE_K, (2, 0), 0, 0);
        self.load_bytes(20);
        self.code.push(LOAD_8, (NUMBER, FRAME), HEADER, 0);
        let ipv4 = self.code.jump(LESS_K_32, (NUMBER, 0), 0x60);
        self.code.push(MOVE_K, (2, 0), 0, 0);
        self.load_bytes(40);
        self.copy_address((FRAME, SOURCE), HEADER + 8);
        self.copy_address((FRAME, DESTINATION), HEADER + 24);
        self.code.push(MOVE_K, (NUMBER, 0), 0, 40);
        self.code.push(LOAD_8, (1, FRAME), HEADER + 6, 0);
        let done = self.code.jump(ALWAYS, (0, 0), 0);
        self.code.patch_jumps([ipv4]);
        self.store_mapped(SOURCE, (FRAME, HEADER + 12));
        self.store_mapped(DESTINATION, (FRAME, HEADER + 16));
        self.code.push(AND_K, (NUMBER, 0), 0, 0xf);
        self.code.push(SHIFT_LEFT_K, (NUMBER, 0), 0, 2);
        self.code.push(LOAD_8, (1, FRAME), HEADER + 9, 0);
        self.code.patch_jumps([done]);
        self.code.push(EQUAL_K_32, (1, 0), 1, libc::IPPROTO_TCP);
        self.code.jump(NOT_EQUAL_K_32, (1, 0), libc::IPPROTO_UDP)
    }

    /// Copies bytes from the packet's offset in r2 to [`HEADER`]. Passes a packet that is too short for any port.
    fn load_bytes(&mut self, count: i32) {
        self.code.push(MOVE_X, (1, CONTEXT), 0, 0);
        self.point_to_stack(3, HEADER);
        self.code.push(MOVE_K, (4, 0), 0, count);
        self.code.push(CALL, (0, 0), 0, LOAD_BYTES);
        self.pass_if(NOT_EQUAL_K, (0, 0), 0);
    }

    /// Sets [`CONTAINER`] to the id of the cgroup directly below the root. The root's depth is searched for, because an
    /// agent in a cgroup namespace cannot know it.
    fn find_cgroup(&mut self) {
        self.code.push(MOVE_K, (CONTAINER, 0), 0, 0);
        let start = self.code.0.len();
        self.ancestor();
        self.code.push(ADD_K, (CONTAINER, 0), 0, 1);
        self.code.load_wide(1, self.root);
        let found = self.code.jump(EQUAL_X, (0, 1), 0);
        let back = -((self.code.0.len() - start + 1) as i16);
        self.code.push(LESS_K_32, (CONTAINER, 0), back, CGROUP_DEPTH_MAX);
        self.refuse.push(self.code.jump(ALWAYS, (0, 0), 0));
        self.code.patch_jumps([found]);
        self.ancestor();
        self.code.push(MOVE_X, (CONTAINER, 0), 0, 0);
    }

    /// Sets r0 to the id of the cgroup at the depth in [`CONTAINER`].
    fn ancestor(&mut self) {
        if matches!(self.hook, Hook::Ingress | Hook::Egress) {
            self.code.push(MOVE_X, (1, CONTEXT), 0, 0);
            self.code.push(MOVE_X, (2, CONTAINER), 0, 0);
            self.code.push(CALL, (0, 0), 0, SOCKET_ANCESTOR_CGROUP);
        } else {
            self.code.push(MOVE_X, (1, CONTAINER), 0, 0);
            self.code.push(CALL, (0, 0), 0, CURRENT_ANCESTOR_CGROUP);
        }
    }

    /// Replaces the id in [`CONTAINER`] with the address of its entry. Refuses an unknown container.
    fn find_container(&mut self) {
        self.look_up(Kind::Container, None, Some(CONTAINER), None);
        self.refuse.push(self.code.jump(EQUAL_K, (0, 0), 0));
        self.code.push(MOVE_X, (CONTAINER, 0), 0, 0);
    }

    fn jump_if_host_network(&mut self) -> Jump {
        self.code.push(LOAD_8, (1, CONTAINER), OWN_NETWORK, 0);
        self.code.jump(EQUAL_K_32, (1, 0), 0)
    }

    /// Counts a refusal in the container's entry.
    fn record(&mut self, offset: i16, address: i16) {
        self.code.push(STORE_32, (CONTAINER, PORT_NUMBER), offset + 4, 0);
        self.copy_address((CONTAINER, offset + 8), address);
        self.code.push(MOVE_K, (1, 0), 0, 1);
        self.code.push(ATOMIC_ADD_32, (CONTAINER, 1), offset, 0);
    }

    /// Points r0 to an entry, or sets it to zero. `port` and `id` are registers, and `address` is on the stack.
    fn look_up(&mut self, kind: Kind, port: Option<u8>, id: Option<u8>, address: Option<i16>) {
        for offset in [0, ID, ADDRESS, ADDRESS + 8] {
            self.code.push(STORE_K_64, (FRAME, 0), KEY + offset, 0);
        }
        self.code.push(STORE_K_32, (FRAME, 0), KEY, i32::from(FIXED_BITS) + 128);
        self.code.push(STORE_K_16, (FRAME, 0), KEY + KIND, kind as i32);
        if let Some(port) = port {
            self.code.push(STORE_16, (FRAME, port), KEY + KEY_PORT, 0);
        }
        if let Some(id) = id {
            self.code.push(STORE_64, (FRAME, id), KEY + ID, 0);
        }
        if let Some(address) = address {
            self.copy_address((FRAME, KEY + ADDRESS), address);
        }
        self.code.load_map(self.map);
        self.point_to_stack(2, KEY);
        self.code.push(CALL, (0, 0), 0, MAP_LOOKUP);
    }

    /// Copies 16 bytes from the stack.
    fn copy_address(&mut self, (base, to): (u8, i16), from: i16) {
        for half in [0, 8] {
            self.code.push(LOAD_64, (1, FRAME), from + half, 0);
            self.code.push(STORE_64, (base, 1), to + half, 0);
        }
    }

    /// Stores an IPv4 address on the stack as a mapped IPv6 address.
    fn store_mapped(&mut self, to: i16, (base, from): (u8, i16)) {
        self.code.push(STORE_K_64, (FRAME, 0), to, 0);
        self.code.push(STORE_K_32, (FRAME, 0), to + 8, MAPPED);
        self.code.push(LOAD_32, (1, base), from, 0);
        self.code.push(STORE_32, (FRAME, 1), to + 12, 0);
    }

    fn point_to_stack(&mut self, register: u8, offset: i16) {
        self.code.push(MOVE_X, (register, FRAME), 0, 0);
        self.code.push(ADD_K, (register, 0), 0, offset.into());
    }

    fn pass_if(&mut self, opcode: u8, registers: (u8, u8), immediate: i32) {
        self.pass.push(self.code.jump(opcode, registers, immediate));
    }
}
