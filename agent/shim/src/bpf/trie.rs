//! A `BPF_MAP_TYPE_LPM_TRIE` map: a lookup finds the entry with the longest matching prefix.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::bpf;
use super::map::{CreateAttributes, LookupAttributes, MAP_CREATE, MAP_LOOKUP_ELEM};

const MAP_UPDATE_ELEM: libc::c_int = 2;
const MAP_DELETE_ELEM: libc::c_int = 3;
const MAP_TYPE_LPM_TRIE: u32 = 11;
const FLAG_NO_PREALLOC: u32 = 1;
/// Memory is allocated for each entry, so unused capacity costs nothing.
const ENTRIES_MAX: u32 = 1 << 24;

/// The prefix length in bits as a native `u32`, followed by the data.
pub type Key = [u8; 32];
pub type Value = [u8; 64];

#[derive(Debug)]
pub struct Trie(OwnedFd);

impl Trie {
    /// Creates an empty map. `name` has the same limits as the name of a BPF program.
    pub fn create(name: &str) -> io::Result<Self> {
        let mut attributes = CreateAttributes {
            map_type: MAP_TYPE_LPM_TRIE,
            key_size: size_of::<Key>() as u32,
            value_size: size_of::<Value>() as u32,
            max_entries: ENTRIES_MAX,
            map_flags: FLAG_NO_PREALLOC,
            ..CreateAttributes::default()
        };
        super::copy_name(&mut attributes.map_name, name);
        // SAFETY: the attributes hold numbers only.
        let descriptor = unsafe { bpf(MAP_CREATE, &mut attributes) }?;
        // SAFETY: the descriptor is new and has no other owner.
        Ok(Trie(unsafe { OwnedFd::from_raw_fd(descriptor) }))
    }

    /// Returns the descriptor by which a program refers to the map.
    pub fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Adds an entry, or replaces it atomically.
    pub fn insert(&self, key: &Key, mut value: Value) -> io::Result<()> {
        self.call(MAP_UPDATE_ELEM, key, Some(&mut value))
    }

    pub fn remove(&self, key: &Key) -> io::Result<()> {
        self.call(MAP_DELETE_ELEM, key, None)
    }

    pub fn get(&self, key: &Key) -> io::Result<Value> {
        let mut value = [0; size_of::<Value>()];
        self.call(MAP_LOOKUP_ELEM, key, Some(&mut value)).map(|()| value)
    }

    fn call(&self, command: libc::c_int, key: &Key, value: Option<&mut Value>) -> io::Result<()> {
        let mut attributes = LookupAttributes {
            map_fd: self.descriptor() as u32,
            key: key.as_ptr() as u64,
            value: value.map_or(0, |value| value.as_mut_ptr() as u64),
            ..LookupAttributes::default()
        };
        // SAFETY: the key and the value outlive the call, and have the sizes with which `create` made the map.
        unsafe { bpf(command, &mut attributes) }.map(drop)
    }
}
