//! Bounds on the memory that a request takes once it is decoded.
//!
//! Two bytes of protobuf can decode to a struct of a kilobyte, so a limit on the encoded size does not bound memory.
//! This module scans the encoded bytes without allocating, and adds up what each field would allocate according to a
//! generated table. The sum is an estimate: a list may reserve up to twice the counted capacity, but the spare memory
//! is never written to.
//!
//! Every decoder of this crate that returns a [`Rejection`] or a gRPC status calls [`check`]. Responses are not limited.

use prost::Name;

use crate::Rejection;
use crate::wire_format::{DEPTH_MAX, malformed, next_field, occurrences};

/// The memory that one decoded request may take.
pub const DECODED_BYTES_MAX: usize = 64 << 20;
/// The memory that one decoded message from an agent or from another master may take. It is larger, because an agent's
/// registration lists all of its tasks.
pub const INTERNAL_DECODED_BYTES_MAX: usize = 512 << 20;
/// Shorter messages cannot reach the limit, and are not scanned.
const UNSCANNED_BYTES_MAX: usize = 16 << 10;
/// The allocator's overhead for one allocation.
const ALLOCATION_BYTES: usize = 16;
/// The initial capacity of a `Vec`.
const INITIAL_CAPACITY: usize = 4;
/// The memory cost of each extra occurrence of a non-repeated field. Protobuf merges such occurrences, so the check for
/// missing required fields keeps a list of them.
const MERGE_BYTES: usize = 128;

/// The fields of a message that allocate memory.
struct Layout {
    name: &'static str,
    /// True if it is the input of a gRPC method.
    is_request: bool,
    /// Sorted by number.
    fields: &'static [Field],
}

struct Field {
    number: u32,
    name: &'static str,
    kind: Kind,
    storage: Storage,
}

#[derive(Clone, Copy)]
enum Kind {
    /// Repeated numbers, packed or not.
    Numbers,
    /// A protobuf `string` or `bytes`.
    Text,
    /// A nested message, by its index in the generated table `LAYOUTS`.
    Message(usize),
}

/// The storage of a value, with its size in bytes.
#[derive(Clone, Copy)]
enum Storage {
    /// In the enclosing struct, whose size includes it.
    Inline,
    Boxed(usize),
    List(usize),
}

#[allow(deprecated)]
mod table {
    use super::Kind::*;
    use super::Storage::*;
    use super::{Field, Kind, Layout, Storage};

    const fn layout(name: &'static str, is_request: bool, fields: &'static [Field]) -> Layout {
        Layout {
            name,
            is_request,
            fields,
        }
    }

    const fn field(number: u32, name: &'static str, kind: Kind, storage: Storage) -> Field {
        Field {
            number,
            name,
            kind,
            storage,
        }
    }

    /// Estimates the bytes of one map entry. The factor is 3 because a `BTreeMap` node has 11 slots, and may be half
    /// empty.
    const fn map_entry(value_bytes: usize) -> usize {
        3 * (size_of::<String>() + value_bytes)
    }

    // Sorted by name.
    include!("generated/expansion_table.rs");
}

use table::LAYOUTS;

impl Layout {
    fn by_name(name: &str) -> Option<&'static Self> {
        let index = LAYOUTS.binary_search_by(|layout| layout.name.cmp(name)).ok()?;
        Some(&LAYOUTS[index])
    }

    fn index_of(&self, number: u32) -> Option<usize> {
        self.fields.iter().position(|field| field.number == number)
    }

    fn limit(&self) -> usize {
        match self.name.starts_with("proffer.link.") || self.name.starts_with("proffer.raft.") {
            true => INTERNAL_DECODED_BYTES_MAX,
            false => DECODED_BYTES_MAX,
        }
    }
}

impl Field {
    /// The bytes that one occurrence allocates, without the fields of a nested message.
    #[inline]
    fn cost(&self, is_first: bool, payload_bytes: usize) -> usize {
        let slot = match (self.storage, is_first) {
            (Storage::Inline, true) => 0,
            (Storage::Boxed(size), true) => size + ALLOCATION_BYTES,
            (Storage::Inline | Storage::Boxed(_), false) => MERGE_BYTES,
            (Storage::List(size), true) => INITIAL_CAPACITY * size + ALLOCATION_BYTES,
            (Storage::List(size), false) => size,
        };
        slot + match self.kind {
            // A packed number takes one byte at least.
            Kind::Numbers => payload_bytes * size_of::<u64>(),
            Kind::Text => payload_bytes + ALLOCATION_BYTES,
            Kind::Message(_) => 0,
        }
    }
}

/// Checks that an encoded `T` stays within its memory limit when it is decoded. Types that are not requests have no limit.
///
/// # Errors
/// The field at which the limit is exceeded, or that the bytes are malformed.
#[inline]
pub fn check<T: Name>(encoded: &[u8]) -> Result<(), Rejection> {
    match encoded.len() <= UNSCANNED_BYTES_MAX {
        true => Ok(()),
        false => check_by_name(&T::full_name(), encoded),
    }
}

fn check_by_name(name: &str, encoded: &[u8]) -> Result<(), Rejection> {
    match Layout::by_name(name).filter(|layout| layout.is_request) {
        Some(layout) => measure(layout, encoded, layout.limit()).map(drop),
        None => Ok(()),
    }
}

/// Estimates the decoded size of a part of a request, excluding its slot in a list.
///
/// Returns `None` for malformed bytes, and for a type that no request holds.
pub fn decoded_bytes<T: Name>(encoded: &[u8]) -> Option<usize> {
    measure(Layout::by_name(&T::full_name())?, encoded, usize::MAX).ok()
}

/// The name of the field that takes the most bytes in an encoded part of a request.
pub fn largest_field<T: Name>(mut encoded: &[u8]) -> Option<&'static str> {
    let layout = Layout::by_name(&T::full_name())?;
    let mut sizes = vec![0; layout.fields.len()];
    while !encoded.is_empty() {
        let before = encoded.len();
        let (number, _) = next_field(&mut encoded).ok()?;
        if let Some(index) = layout.index_of(number) {
            sizes[index] += before - encoded.len();
        }
    }
    let (field, _) = layout.fields.iter().zip(sizes).max_by_key(|(_, size)| *size)?;
    Some(field.name)
}

fn measure(layout: &Layout, encoded: &[u8], limit: usize) -> Result<usize, Rejection> {
    let mut scan = Scan { total: 0, limit };
    scan.message(layout, encoded, DEPTH_MAX)
        .map_err(|rejection| *rejection)?;
    Ok(scan.total)
}

struct Scan {
    total: usize,
    limit: usize,
}

impl Scan {
    fn message(&mut self, layout: &Layout, encoded: &[u8], depth: u32) -> Result<(), Box<Rejection>> {
        if depth == 0 {
            return Err(malformed(&format!("it is nested more than {DEPTH_MAX} deep")).into());
        }
        let (mut rest, mut seen) = (encoded, 0u64);
        while !rest.is_empty() {
            let offset = encoded.len() - rest.len();
            let (number, payload) = next_field(&mut rest)?;
            let Some(index) = layout.index_of(number) else {
                continue;
            };
            let (field, payload) = (&layout.fields[index], payload.unwrap_or_default());
            self.total += field.cost(seen & (1 << index) == 0, payload.len());
            seen |= 1 << index;
            let scanned = match field.kind {
                _ if self.total > self.limit => Err(too_large(self.limit).into()),
                Kind::Message(nested) => self.message(&LAYOUTS[nested], payload, depth - 1),
                Kind::Numbers | Kind::Text => Ok(()),
            };
            scanned.map_err(|rejection| add_field_path(*rejection, field, &encoded[..offset]))?;
        }
        Ok(())
    }
}

/// Adds a field to the path of a rejection. `before` is what precedes the field in its message.
#[cold]
fn add_field_path(rejection: Rejection, field: &Field, before: &[u8]) -> Rejection {
    match field.storage {
        Storage::List(_) => rejection.at(occurrences(before, field.number)).within(field.name),
        Storage::Inline | Storage::Boxed(_) => rejection.within(field.name),
    }
}

#[cold]
fn too_large(limit: usize) -> Rejection {
    let accepted = format!(
        "a message that takes at most {} MiB when decoded; send fewer entries at a time",
        limit >> 20
    );
    Rejection::new("", "exceeds the memory limit", accepted)
}

/// Checks that JSON text stays within the memory limit of a request when it is parsed into a [`serde_json::Value`].
///
/// # Errors
/// The text has too many values. Its syntax is left to the parser.
pub fn check_json(text: &[u8]) -> Result<(), Rejection> {
    const VALUE_BYTES: usize = size_of::<serde_json::Value>();
    const MEMBER_BYTES: usize = size_of::<String>() + VALUE_BYTES;
    let (mut total, mut in_string, mut is_escaped) = (text.len(), false, false);
    for &byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => {
                in_string = !in_string;
                total += ALLOCATION_BYTES / 2;
            }
            b'\\' if in_string => is_escaped = true,
            _ if in_string => {}
            // The first node of a map has 11 slots.
            b'{' => total += 11 * MEMBER_BYTES + ALLOCATION_BYTES,
            b'[' => total += INITIAL_CAPACITY * VALUE_BYTES + ALLOCATION_BYTES,
            b',' => total += VALUE_BYTES,
            b':' => total += MEMBER_BYTES,
            _ => {}
        }
        if total > DECODED_BYTES_MAX {
            return Err(too_large(DECODED_BYTES_MAX));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
