//! Per-cgroup counters that BPF programs update and the agent reads. They are stored in a `BPF_MAP_TYPE_CGROUP_STORAGE`
//! map, keyed by cgroup id.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use super::{IdAttributes, bpf};

pub(super) const MAP_CREATE: libc::c_int = 0;
pub(super) const MAP_LOOKUP_ELEM: libc::c_int = 1;
const MAP_GET_FD_BY_ID: libc::c_int = 14;
const OBJ_GET_INFO_BY_FD: libc::c_int = 15;
const MAP_TYPE_CGROUP_STORAGE: u32 = 19;

pub const COUNTERS: usize = 4;
const KEY_BYTES: u32 = size_of::<u64>() as u32;
const VALUE_BYTES: u32 = size_of::<[u64; COUNTERS]>() as u32;

/// `union bpf_attr` for `BPF_MAP_CREATE`, up to `map_name`.
#[repr(C)]
#[derive(Default)]
pub(super) struct CreateAttributes {
    pub(super) map_type: u32,
    pub(super) key_size: u32,
    pub(super) value_size: u32,
    pub(super) max_entries: u32,
    pub(super) map_flags: u32,
    pub(super) inner_map_fd: u32,
    pub(super) numa_node: u32,
    pub(super) map_name: [u8; 16],
}

/// `union bpf_attr` for `BPF_MAP_LOOKUP_ELEM` and the other commands on one element.
#[repr(C)]
#[derive(Default)]
pub(super) struct LookupAttributes {
    pub(super) map_fd: u32,
    pub(super) padding: u32,
    pub(super) key: u64,
    pub(super) value: u64,
    pub(super) flags: u64,
}

/// `union bpf_attr` for `BPF_OBJ_GET_INFO_BY_FD`.
#[repr(C)]
#[derive(Default)]
struct InfoByFd {
    bpf_fd: u32,
    info_len: u32,
    info: u64,
}

/// The start of `struct bpf_prog_info`, up to `name`.
#[repr(C)]
#[derive(Default)]
struct ProgramInfo {
    kind: u32,
    id: u32,
    tag: [u8; 8],
    jited_prog_len: u32,
    xlated_prog_len: u32,
    jited_prog_insns: u64,
    xlated_prog_insns: u64,
    load_time: u64,
    created_by_uid: u32,
    nr_map_ids: u32,
    map_ids: u64,
    name: [u8; 16],
}

/// The start of `struct bpf_map_info`.
#[repr(C)]
#[derive(Default)]
struct MapInfo {
    kind: u32,
    id: u32,
    key_size: u32,
    value_size: u32,
}

/// Creates a map. `name` has the same limits as the name of a BPF program.
pub fn create(name: &str) -> io::Result<OwnedFd> {
    let mut attributes = CreateAttributes {
        map_type: MAP_TYPE_CGROUP_STORAGE,
        key_size: KEY_BYTES,
        value_size: VALUE_BYTES,
        ..CreateAttributes::default()
    };
    super::copy_name(&mut attributes.map_name, name);
    // SAFETY: the attributes hold numbers only.
    let descriptor = unsafe { bpf(MAP_CREATE, &mut attributes) }?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Reads the counters of a cgroup by its id. Fails unless the map has the type and sizes that [`create`] sets.
pub fn read(map: BorrowedFd<'_>, cgroup: u64) -> io::Result<[u64; COUNTERS]> {
    check_layout(map)?;
    let mut counters = [0; COUNTERS];
    let mut attributes = LookupAttributes {
        map_fd: map.as_raw_fd() as u32,
        key: &raw const cgroup as u64,
        value: counters.as_mut_ptr() as u64,
        ..LookupAttributes::default()
    };
    // SAFETY: the key and the value outlive the call, and have the map's sizes, which `check_layout` has verified.
    unsafe { bpf(MAP_LOOKUP_ELEM, &mut attributes) }?;
    Ok(counters)
}

/// Checks the sizes, and the type too: a lookup in a per-CPU map writes one value for each CPU.
fn check_layout(map: BorrowedFd<'_>) -> io::Result<()> {
    let mut info = MapInfo::default();
    let mut attributes = InfoByFd {
        bpf_fd: map.as_raw_fd() as u32,
        info_len: size_of::<MapInfo>() as u32,
        info: &raw mut info as u64,
    };
    // SAFETY: the kernel writes at most `info_len` bytes of `info`, which outlives the call. It is zeroed, so it holds
    // no pointers, whatever kind of object the descriptor refers to.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut attributes) }?;
    match (info.kind, info.key_size, info.value_size) {
        (MAP_TYPE_CGROUP_STORAGE, KEY_BYTES, VALUE_BYTES) => Ok(()),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the BPF map does not hold per-cgroup counters",
        )),
    }
}

/// Returns the map of a program that Proffer loaded, or `None` if the program does not use exactly one map.
pub fn of_program(program: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    let mut ids = [0u32; 1];
    let mut info = ProgramInfo {
        nr_map_ids: ids.len() as u32,
        map_ids: ids.as_mut_ptr() as u64,
        ..ProgramInfo::default()
    };
    query_program_info(program, &mut info)?;
    if info.nr_map_ids != 1 {
        return Ok(None);
    }
    let mut attributes = IdAttributes {
        prog_id: ids[0],
        ..IdAttributes::default()
    };
    // SAFETY: the attributes hold numbers only.
    let descriptor = unsafe { bpf(MAP_GET_FD_BY_ID, &mut attributes) }?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(Some(unsafe { OwnedFd::from_raw_fd(descriptor) }))
}

pub(super) fn program_name(program: BorrowedFd<'_>) -> io::Result<[u8; 16]> {
    let mut info = ProgramInfo::default();
    query_program_info(program, &mut info)?;
    Ok(info.name)
}

fn query_program_info(program: BorrowedFd<'_>, info: &mut ProgramInfo) -> io::Result<()> {
    let mut attributes = InfoByFd {
        bpf_fd: program.as_raw_fd() as u32,
        info_len: size_of::<ProgramInfo>() as u32,
        info: info as *mut ProgramInfo as u64,
    };
    // SAFETY: the kernel writes at most `info_len` bytes to `info`, and at most `nr_map_ids` ids to `map_ids`. Both
    // outlive the call. `nr_map_ids` is zero if there is no list of ids.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut attributes) }.map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_map_with_larger_values_is_not_read() {
        let mut attributes = CreateAttributes {
            map_type: MAP_TYPE_CGROUP_STORAGE,
            key_size: KEY_BYTES,
            value_size: 2 * VALUE_BYTES,
            ..CreateAttributes::default()
        };
        // SAFETY: the attributes hold numbers only.
        let Ok(descriptor) = (unsafe { bpf(MAP_CREATE, &mut attributes) }) else {
            proffer_skip::skip!("needs the permission to create BPF maps");
            return;
        };
        // SAFETY: the descriptor is new and has no other owner.
        let other = unsafe { OwnedFd::from_raw_fd(descriptor) };
        assert_eq!(read(other.as_fd(), 1).unwrap_err().kind(), io::ErrorKind::InvalidData);
        let own = create("counters").unwrap();
        assert_eq!(read(own.as_fd(), 1).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
