//! An assembler for the agent's BPF programs. The instruction set is that of RFC 9669.

use proffer_shim::bpf;

/// Opcodes. `K` takes an immediate and `X` a register. Comparisons of 32 bits end in `32`.
pub(super) const MOVE_K: u8 = 0xb7;
pub(super) const MOVE_X: u8 = 0xbf;
pub(super) const ADD_K: u8 = 0x07;
pub(super) const AND_K: u8 = 0x57;
pub(super) const SHIFT_LEFT_K: u8 = 0x67;
pub(super) const FROM_BIG_ENDIAN: u8 = 0xdc;
pub(super) const LOAD_8: u8 = 0x71;
pub(super) const LOAD_16: u8 = 0x69;
pub(super) const LOAD_32: u8 = 0x61;
pub(super) const LOAD_64: u8 = 0x79;
pub(super) const STORE_16: u8 = 0x6b;
pub(super) const STORE_32: u8 = 0x63;
pub(super) const STORE_64: u8 = 0x7b;
pub(super) const STORE_K_16: u8 = 0x6a;
pub(super) const STORE_K_32: u8 = 0x62;
pub(super) const STORE_K_64: u8 = 0x7a;
pub(super) const ATOMIC_ADD_32: u8 = 0xc3;
pub(super) const ALWAYS: u8 = 0x05;
pub(super) const EQUAL_K: u8 = 0x15;
pub(super) const NOT_EQUAL_K: u8 = 0x55;
pub(super) const EQUAL_X: u8 = 0x1d;
pub(super) const NOT_EQUAL_X: u8 = 0x5d;
pub(super) const AT_LEAST_X: u8 = 0x3d;
pub(super) const EQUAL_K_32: u8 = 0x16;
pub(super) const NOT_EQUAL_K_32: u8 = 0x56;
pub(super) const LESS_K_32: u8 = 0xa6;
pub(super) const AT_MOST_K_32: u8 = 0xb6;
pub(super) const CALL: u8 = 0x85;
const LOAD_WIDE: u8 = 0x18;
const EXIT: u8 = 0x95;

/// The register of the frame pointer.
pub(super) const FRAME: u8 = 10;

/// Offsets in `struct bpf_sock_addr` (linux/bpf.h).
pub(super) const IPV4: i16 = 4;
pub(super) const IPV6: [i16; 4] = [8, 12, 16, 20];
pub(super) const PORT: i16 = 24;
/// The third word of an IPv4-mapped IPv6 address.
pub(super) const MAPPED: i32 = i32::from_ne_bytes([0, 0, 0xff, 0xff]);

#[derive(Debug, Default)]
pub(super) struct Assembler(pub(super) Vec<[u8; 8]>);

/// The position of a forward jump whose target is not set yet.
#[derive(Debug)]
#[must_use]
pub(super) struct Jump(usize);

impl Assembler {
    pub(super) fn push(&mut self, opcode: u8, (destination, source): (u8, u8), offset: i16, immediate: i32) {
        let registers = source << 4 | destination;
        self.0.push(bpf::instruction(opcode, registers, offset, immediate));
    }

    pub(super) fn jump(&mut self, opcode: u8, registers: (u8, u8), immediate: i32) -> Jump {
        self.push(opcode, registers, 0, immediate);
        Jump(self.0.len() - 1)
    }

    /// Makes the next instruction the target of the jumps.
    pub(super) fn patch_jumps(&mut self, jumps: impl IntoIterator<Item = Jump>) {
        for Jump(position) in jumps {
            let offset = i16::try_from(self.0.len() - position - 1).expect("the size of programs is limited");
            self.0[position][2..4].copy_from_slice(&offset.to_le_bytes());
        }
    }

    /// Takes two instructions.
    pub(super) fn exit(&mut self, verdict: i32) {
        self.push(MOVE_K, (0, 0), 0, verdict);
        self.push(EXIT, (0, 0), 0, 0);
    }

    pub(super) fn load_wide(&mut self, register: u8, value: u64) {
        self.push(LOAD_WIDE, (register, 0), 0, value as i32);
        self.push(0, (0, 0), 0, (value >> 32) as i32);
    }

    /// Points r1 to the map with this descriptor.
    pub(super) fn load_map(&mut self, map: i32) {
        // The source 1 marks the immediate as a descriptor.
        self.push(LOAD_WIDE, (1, 1), 0, map);
        self.push(0, (0, 0), 0, 0);
    }
}
