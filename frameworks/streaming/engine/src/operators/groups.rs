//! The hash table that maps grouping keys to slots. A slot is a dense number (0, 1, 2, …) by which an operator indexes
//! its per-key state.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, Int64Array, new_null_array};
use arrow_row::{RowConverter, SortField};
use hashbrown::HashTable;

use crate::batch::{DataType, EVENT_TIME, SchemaRef};
use crate::key;
use crate::operators::distinct_texts::DistinctTexts;
use crate::plan::Descending;
use crate::state::codec::{Reader, put_bytes};

/// The slot of a key that is not in the table.
pub(crate) const NO_SLOT: u32 = u32::MAX;
const KEYS_PER_CHUNK: usize = 1_024;

/// Assigns each key a slot (0, 1, 2, …) in order of first appearance.
#[derive(Debug)]
pub(crate) struct Groups(Table);

#[derive(Debug)]
enum Table {
    /// No key: all rows form one group.
    NoKey {
        seen: bool,
    },
    Integer(IntegerKeys),
    Encoded(EncodedKeys),
}

impl Groups {
    pub(crate) fn new(types: &[DataType]) -> Groups {
        Groups(match types {
            [] => Table::NoKey { seen: false },
            [data_type] if *data_type == DataType::Int64 || *data_type == EVENT_TIME => {
                Table::Integer(IntegerKeys::new(data_type.clone()))
            }
            types => Table::Encoded(EncodedKeys::new(types)),
        })
    }

    /// An empty table that expects as many keys as this one has.
    pub(crate) fn with_same_capacity(&self, types: &[DataType]) -> Groups {
        let mut groups = Groups::new(types);
        if let (Table::Integer(new), Table::Integer(existing)) = (&mut groups.0, &self.0) {
            new.expected = existing.buckets.len();
        }
        groups
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Table::NoKey { seen } => usize::from(*seen),
            Table::Integer(integers) => integers.len(),
            Table::Encoded(rows) => rows.ends.len(),
        }
    }

    /// Looks up the slot of each row, and inserts missing keys. `hashes` come from [`key::hashes`]. There must be at
    /// least one row.
    pub(crate) fn slots(&mut self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        slots.clear();
        match &mut self.0 {
            Table::NoKey { seen } => {
                *seen = true;
                slots.resize(hashes.len(), 0);
            }
            Table::Integer(integers) => integers.slots(&keys[0], hashes, slots),
            Table::Encoded(rows) => rows.slots(keys, hashes, slots),
        }
    }

    /// Looks up the slot of each row; [`NO_SLOT`] for missing keys.
    pub(crate) fn find(&self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        slots.clear();
        match &self.0 {
            Table::NoKey { seen } => slots.resize(hashes.len(), if *seen { 0 } else { NO_SLOT }),
            Table::Integer(integers) => {
                let (values, nulls) = (integers.values(&keys[0]), keys[0].nulls());
                integers.probe_first(values, hashes, slots);
                for (row, slot) in slots.iter_mut().enumerate() {
                    let found = match nulls {
                        Some(nulls) if nulls.is_null(row) => integers.null,
                        _ if *slot == NO_SLOT => integers.probe(values[row], hashes[row]).ok(),
                        _ => continue,
                    };
                    *slot = found.unwrap_or(NO_SLOT);
                }
            }
            Table::Encoded(rows) => {
                let keys = rows.convert(keys);
                let slot = |(key, hash): (arrow_row::Row<'_>, &u64)| rows.find(key.as_ref(), *hash);
                slots.extend(keys.iter().zip(hashes).map(|row| slot(row).unwrap_or(NO_SLOT)));
            }
        }
    }

    pub(crate) fn hash(&self, slot: usize) -> u64 {
        match &self.0 {
            Table::NoKey { .. } => 0,
            Table::Integer(integers) => integers.hash(slot),
            Table::Encoded(rows) => rows.hashes[slot],
        }
    }

    /// The key columns for `slots`.
    pub(crate) fn columns(&self, slots: &[u32]) -> Vec<ArrayRef> {
        match &self.0 {
            Table::NoKey { .. } => Vec::new(),
            Table::Integer(integers) => vec![integers.column(slots)],
            Table::Encoded(rows) => rows.columns(slots),
        }
    }

    /// Serializes the key of a group.
    pub(crate) fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        match &self.0 {
            Table::NoKey { .. } => {}
            Table::Integer(integers) => {
                let key = integers.key(slot);
                bytes.push(u8::from(key.is_some()));
                bytes.extend_from_slice(&key.unwrap_or(0).to_le_bytes());
            }
            Table::Encoded(rows) => {
                bytes.extend_from_slice(&rows.hashes[slot].to_le_bytes());
                put_bytes(bytes, rows.key(slot));
            }
        }
    }

    /// Deserializes a key, inserts it if it is missing, and returns its slot.
    pub(crate) fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<u32> {
        match &mut self.0 {
            Table::NoKey { seen } => {
                *seen = true;
                Some(0)
            }
            Table::Integer(integers) => {
                let (is_some, key) = (reader.u8()? == 1, reader.i64()?);
                Some(if is_some {
                    integers.slot(key, key::hash_number(key as u64))
                } else {
                    integers.null_slot()
                })
            }
            Table::Encoded(rows) => {
                let hash = reader.u64()?;
                Some(rows.slot(reader.bytes()?, hash))
            }
        }
    }

    /// Finds or inserts the key that `slot` has in `other`, which must have the same key types.
    pub(crate) fn insert_from(&mut self, other: &Groups, slot: usize) -> u32 {
        match (&mut self.0, &other.0) {
            (Table::Integer(target), Table::Integer(other)) => match other.key(slot) {
                Some(key) => target.slot(key, other.hash(slot)),
                None => target.null_slot(),
            },
            (Table::Encoded(target), Table::Encoded(other)) => target.slot(other.key(slot), other.hashes[slot]),
            (Table::NoKey { seen }, _) => {
                *seen = true;
                0
            }
            _ => unreachable!("equal key types use the same kind of table"),
        }
    }

    /// Returns a table of the live keys, which keep their order.
    pub(super) fn compacted(&self, is_live: impl Fn(usize) -> bool) -> (Groups, Compaction) {
        let mut compacted = Groups(match &self.0 {
            Table::NoKey { .. } => Table::NoKey { seen: false },
            Table::Integer(integers) => Table::Integer(IntegerKeys::new(integers.data_type.clone())),
            Table::Encoded(rows) => Table::Encoded(EncodedKeys::new(&rows.types)),
        });
        let new_slot = |slot| match is_live(slot) {
            true => compacted.insert_from(self, slot),
            false => NO_SLOT,
        };
        let slots = (0..self.len()).map(new_slot).collect();
        (compacted, Compaction { slots })
    }

    /// The approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Table::NoKey { .. } => 0,
            Table::Integer(integers) => integers.buckets.capacity() * 4 + integers.keys.capacity() * 8,
            Table::Encoded(rows) => {
                rows.table.capacity() * 5
                    + rows.chunks.iter().map(Vec::capacity).sum::<usize>()
                    + rows.ends.capacity() * 8
                    + rows.hashes.capacity() * 8
            }
        }
    }
}

/// The renumbering of slots by [`Groups::compacted`].
#[derive(Debug)]
pub(crate) struct Compaction {
    slots: Vec<u32>,
}

impl Compaction {
    /// The new slot of a key, or [`NO_SLOT`] if it was removed.
    pub(crate) fn slot(&self, old: u32) -> u32 {
        self.slots[old as usize]
    }

    /// Renumbers a list of slots, and removes those of dead keys.
    pub(crate) fn renumber(&self, slots: &mut Vec<u32>) {
        slots.iter_mut().for_each(|slot| *slot = self.slot(*slot));
        slots.retain(|slot| *slot != NO_SLOT);
    }

    /// Removes the values of dead keys from a vector that is indexed by slot, and releases their memory.
    pub(crate) fn apply<T>(&self, values: &mut Vec<T>) {
        let mut slots = self.slots.iter();
        values.retain(|_| slots.next().is_some_and(|slot| *slot != NO_SLOT));
        values.shrink_to_fit();
    }
}

/// A table for a single 64-bit key.
///
/// It uses linear probing. A bucket holds the slot plus one, or 0 if it is empty. Most keys are in their first bucket,
/// so a branch-free pass probes that for all rows, and the cache misses overlap. The remaining rows are probed one by
/// one.
#[derive(Debug)]
struct IntegerKeys {
    data_type: DataType,
    /// The length is a power of two, and at least twice the number of keys.
    buckets: Vec<u32>,
    /// The keys, indexed by slot plus one. Index 0 is a dummy.
    keys: Vec<i64>,
    null: Option<u32>,
    /// The expected final number of buckets.
    expected: usize,
}

impl IntegerKeys {
    fn new(data_type: DataType) -> IntegerKeys {
        IntegerKeys {
            data_type,
            buckets: vec![0; 16],
            keys: vec![0],
            null: None,
            expected: 0,
        }
    }

    fn len(&self) -> usize {
        self.keys.len() - 1
    }

    fn values<'a>(&self, keys: &'a ArrayRef) -> &'a [i64] {
        match self.data_type {
            DataType::Int64 => keys.as_primitive::<Int64Type>().values(),
            _ => keys.as_primitive::<TimestampMillisecondType>().values(),
        }
    }

    /// Probes only the first bucket of each key; [`NO_SLOT`] on a miss.
    fn probe_first(&self, values: &[i64], hashes: &[u64], slots: &mut Vec<u32>) {
        let (buckets, keys) = (&self.buckets[..], &self.keys[..]);
        let mask = buckets.len() - 1;
        slots.resize(values.len(), NO_SLOT);
        for ((slot, &key), &hash) in slots.iter_mut().zip(values).zip(hashes) {
            let entry = buckets[hash as usize & mask];
            // An empty bucket wraps to `NO_SLOT`, even if the dummy key matches.
            if keys[entry as usize] == key {
                *slot = entry.wrapping_sub(1);
            }
        }
    }

    fn slots(&mut self, keys: &ArrayRef, hashes: &[u64], slots: &mut Vec<u32>) {
        let values = self.values(keys);
        self.probe_first(values, hashes, slots);
        let nulls = keys.nulls().filter(|nulls| nulls.null_count() > 0);
        for (row, slot) in slots.iter_mut().enumerate() {
            if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                *slot = self.null_slot();
            } else if *slot == NO_SLOT {
                *slot = self.slot(values[row], hashes[row]);
            }
        }
    }

    /// Returns the slot of a key, or the empty bucket where it belongs.
    fn probe(&self, key: i64, hash: u64) -> Result<u32, usize> {
        let mask = self.buckets.len() - 1;
        let mut index = hash as usize & mask;
        loop {
            match self.buckets[index] {
                0 => return Err(index),
                entry if self.keys[entry as usize] == key => return Ok(entry - 1),
                _ => index = (index + 1) & mask,
            }
        }
    }

    fn slot(&mut self, key: i64, hash: u64) -> u32 {
        match self.probe(key, hash) {
            Ok(slot) => slot,
            Err(index) => {
                self.buckets[index] = self.keys.len() as u32;
                self.keys.push(key);
                if self.keys.len() * 2 > self.buckets.len() {
                    self.grow();
                }
                self.len() as u32 - 1
            }
        }
    }

    fn grow(&mut self) {
        let mut buckets = self.buckets.len() * 2;
        // Near the expected size, jump to it and save several rehashes.
        if buckets * 16 >= self.expected {
            buckets = buckets.max(self.expected);
        }
        let mask = buckets - 1;
        self.buckets.clear();
        self.buckets.resize(mask + 1, 0);
        let null = self.null.map_or(0, |slot| slot + 1);
        for (entry, key) in (1..).zip(&self.keys[1..]).filter(|(entry, _)| *entry != null) {
            let mut index = key::hash_number(*key as u64) as usize & mask;
            while self.buckets[index] != 0 {
                index = (index + 1) & mask;
            }
            self.buckets[index] = entry;
        }
    }

    fn null_slot(&mut self) -> u32 {
        *self.null.get_or_insert_with(|| {
            self.keys.push(0);
            self.keys.len() as u32 - 2
        })
    }

    fn key(&self, slot: usize) -> Option<i64> {
        (self.null != Some(slot as u32)).then(|| self.keys[slot + 1])
    }

    fn hash(&self, slot: usize) -> u64 {
        self.key(slot).map_or(key::NULL, |key| key::hash_number(key as u64))
    }

    fn column(&self, slots: &[u32]) -> ArrayRef {
        let keys = match self.null {
            None => Int64Array::from_iter_values(slots.iter().map(|&slot| self.keys[slot as usize + 1])),
            Some(_) => slots.iter().map(|&slot| self.key(slot as usize)).collect(),
        };
        match self.data_type {
            DataType::Int64 => Arc::new(keys),
            _ => Arc::new(keys.reinterpret_cast::<TimestampMillisecondType>()),
        }
    }
}

/// A table for any keys, in Arrow's row format, in which equal keys have equal bytes.
#[derive(Debug)]
struct EncodedKeys {
    types: Vec<DataType>,
    converter: RowConverter,
    table: HashTable<u32>,
    /// The keys of each [`KEYS_PER_CHUNK`] slots. A single buffer would need twice its size whenever it grows.
    chunks: Vec<Vec<u8>>,
    /// The end of each key in its chunk.
    ends: Vec<usize>,
    hashes: Vec<u64>,
}

/// Normalizes DOUBLEs so that equal values have equal bytes: -0.0 becomes 0.0, and all NaNs become one.
pub(crate) fn canonical_doubles(values: &ArrayRef) -> ArrayRef {
    let canonical = |value: f64| if value.is_nan() { f64::NAN } else { value + 0.0 };
    match values.as_primitive_opt::<Float64Type>() {
        Some(doubles) => Arc::new(doubles.unary::<_, Float64Type>(canonical)),
        None => Arc::clone(values),
    }
}

impl EncodedKeys {
    fn new(types: &[DataType]) -> EncodedKeys {
        let fields = types.iter().cloned().map(SortField::new).collect();
        EncodedKeys {
            types: types.to_vec(),
            converter: RowConverter::new(fields).expect("the row format supports all planned key types"),
            table: HashTable::new(),
            chunks: Vec::new(),
            ends: Vec::new(),
            hashes: Vec::new(),
        }
    }

    fn slots(&mut self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        if self.ends.len() < hashes.len() / 4
            && let Some(distinct) = DistinctTexts::of(keys, hashes)
        {
            let mut found = Vec::with_capacity(distinct.hashes.len());
            self.encoded_slots(&distinct.keys, &distinct.hashes, &mut found);
            return slots.extend(distinct.indexes.iter().map(|index| found[*index as usize]));
        }
        self.encoded_slots(keys, hashes, slots);
    }

    fn encoded_slots(&mut self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        for (row, &hash) in self.convert(keys).iter().zip(hashes) {
            slots.push(self.slot(row.as_ref(), hash));
        }
    }

    fn convert(&self, keys: &[ArrayRef]) -> arrow_row::Rows {
        let keys: Vec<ArrayRef> = keys.iter().map(canonical_doubles).collect();
        let rows = self.converter.convert_columns(&keys);
        rows.expect("the columns have the planned types")
    }

    fn find(&self, key: &[u8], hash: u64) -> Option<u32> {
        self.table.find(hash, |&slot| self.key(slot as usize) == key).copied()
    }

    fn slot(&mut self, key: &[u8], hash: u64) -> u32 {
        if let Some(slot) = self.find(key, hash) {
            return slot;
        }
        let slot = self.ends.len() as u32;
        if self.ends.len().is_multiple_of(KEYS_PER_CHUNK) {
            // An allocator may keep the spare capacity of a buffer that shrinks, so the full chunk is a copy.
            let mut buffer = self.chunks.pop().unwrap_or_default();
            self.chunks.extend((slot > 0).then(|| buffer.clone()));
            buffer.clear();
            self.chunks.push(buffer);
        }
        let chunk = &mut self.chunks[slot as usize / KEYS_PER_CHUNK];
        chunk.extend_from_slice(key);
        self.ends.push(chunk.len());
        self.hashes.push(hash);
        let hashes = &self.hashes;
        self.table.insert_unique(hash, slot, |&slot| hashes[slot as usize]);
        slot
    }

    fn key(&self, slot: usize) -> &[u8] {
        let start = if slot.is_multiple_of(KEYS_PER_CHUNK) {
            0
        } else {
            self.ends[slot - 1]
        };
        &self.chunks[slot / KEYS_PER_CHUNK][start..self.ends[slot]]
    }

    fn columns(&self, slots: &[u32]) -> Vec<ArrayRef> {
        let parser = self.converter.parser();
        let rows = slots.iter().map(|&slot| parser.parse(self.key(slot as usize)));
        self.converter.convert_rows(rows).expect("encoded rows can be decoded")
    }
}

/// Converts between columns and Arrow's row format, whose bytes sort like the values. Used for state that is kept row
/// by row.
#[derive(Debug)]
pub(crate) struct RowFormat {
    converter: RowConverter,
    types: Vec<DataType>,
    /// The number of leading columns that are sort keys.
    sort_keys: usize,
}

impl RowFormat {
    /// Takes (type, descending) pairs. NULL sorts last in ascending order, and first in descending order.
    pub(crate) fn new(types: impl IntoIterator<Item = (DataType, bool)>) -> RowFormat {
        let field = |(data_type, descending)| {
            let options = arrow_schema::SortOptions {
                descending,
                nulls_first: descending,
            };
            SortField::new_with_options(data_type, options)
        };
        let types: Vec<_> = types.into_iter().collect();
        let fields = types.iter().cloned().map(field).collect();
        RowFormat {
            converter: RowConverter::new(fields).expect("the row format supports all planned types"),
            types: types.into_iter().map(|(data_type, _)| data_type).collect(),
            sort_keys: 0,
        }
    }

    /// The ascending format of all columns of a schema.
    pub(crate) fn for_schema(schema: &SchemaRef) -> RowFormat {
        RowFormat::new(schema.fields().iter().map(|field| (field.data_type().clone(), false)))
    }

    /// The format that sorts by `order`, and breaks ties by the rest of the first `width` columns. Also returns its
    /// column order.
    pub(crate) fn sorted(schema: &SchemaRef, order: &[(usize, Descending)], width: usize) -> (RowFormat, Vec<usize>) {
        let (mut columns, mut types) = (Vec::new(), Vec::new());
        let is_sort_key = |column: &&usize| order.iter().any(|(key, _)| key == *column);
        let order = order.iter().map(|(column, descending)| (*column, descending.0));
        for (column, descending) in order.chain((0..width).map(|column| (column, false))) {
            // Only the first mention of a column affects the order.
            if !columns.contains(&column) {
                columns.push(column);
                types.push((schema.field(column).data_type().clone(), descending));
            }
        }
        let mut format = RowFormat::new(types);
        format.sort_keys = columns.iter().filter(is_sort_key).count();
        (format, columns)
    }

    /// Encodes rows. DOUBLE sort keys are normalized, so that both zeros tie, and every NaN is the greatest value.
    pub(crate) fn rows(&self, columns: &[ArrayRef]) -> arrow_row::Rows {
        let (keys, rest) = columns.split_at(self.sort_keys);
        let columns: Vec<ArrayRef> = keys.iter().map(canonical_doubles).chain(rest.iter().cloned()).collect();
        self.exact_rows(&columns)
    }

    /// Encodes rows as earlier releases did, if that can differ from [`RowFormat::rows`].
    pub(crate) fn legacy_rows(&self, columns: &[ArrayRef]) -> Option<arrow_row::Rows> {
        let has_doubles = self.types[..self.sort_keys].contains(&DataType::Float64);
        has_doubles.then(|| self.exact_rows(columns))
    }

    fn exact_rows(&self, columns: &[ArrayRef]) -> arrow_row::Rows {
        self.converter
            .convert_columns(columns)
            .expect("the columns have the planned types")
    }

    pub(crate) fn columns<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Vec<ArrayRef> {
        let parser = self.converter.parser();
        self.converter
            .convert_rows(rows.map(|row| parser.parse(row)).collect::<Vec<_>>())
            .expect("encoded rows can be decoded")
    }

    /// The row whose values are all NULL.
    pub(crate) fn null(&self) -> Box<[u8]> {
        let columns: Vec<_> = self
            .types
            .iter()
            .map(|data_type| new_null_array(data_type, 1))
            .collect();
        self.rows(&columns).row(0).as_ref().into()
    }
}

/// Restores the schema order of `values`, which were decoded in the order `columns`.
pub(crate) fn in_schema_order(columns: &[usize], values: Vec<ArrayRef>) -> Vec<ArrayRef> {
    let mut values: Vec<(&usize, ArrayRef)> = columns.iter().zip(values).collect();
    values.sort_by_key(|(column, _)| *column);
    values.into_iter().map(|(_, values)| values).collect()
}

#[cfg(test)]
mod tests {
    use arrow_array::{Int64Array, RecordBatch, StringArray};

    use super::*;

    fn slots(groups: &mut Groups, keys: &[ArrayRef]) -> Vec<u32> {
        let named = keys.iter().map(|key| ("k", Arc::clone(key), true));
        let batch = RecordBatch::try_from_iter_with_nullable(named).unwrap();
        let (mut hashes, mut slots) = (Vec::new(), Vec::new());
        key::hashes(&batch, &(0..keys.len()).collect::<Vec<_>>(), &mut hashes);
        groups.slots(keys, &hashes, &mut slots);
        for (slot, hash) in slots.iter().zip(&hashes) {
            assert_eq!(groups.hash(*slot as usize), *hash);
        }
        slots
    }

    fn check(types: &[DataType], keys: &[ArrayRef], expected: &[u32]) {
        let mut groups = Groups::new(types);
        assert_eq!(slots(&mut groups, keys), expected);
        assert_eq!(slots(&mut groups, keys), expected);
        assert_eq!(groups.len(), 1 + *expected.iter().max().unwrap() as usize);
        assert_eq!(groups.columns(expected), keys);
        let mut found = Vec::new();
        let hashes: Vec<u64> = expected.iter().map(|&slot| groups.hash(slot as usize)).collect();
        groups.find(keys, &hashes, &mut found);
        assert_eq!(found, expected);
        Groups::new(types).find(keys, &hashes, &mut found);
        assert_eq!(found, vec![NO_SLOT; expected.len()]);
        let (mut read, mut adopted) = (Groups::new(types), Groups::new(types));
        for slot in (0..groups.len()).rev() {
            let mut bytes = Vec::new();
            groups.serialize(slot, &mut bytes);
            let mut reader = Reader(&bytes);
            let same = read.deserialize(&mut reader).unwrap();
            assert!(reader.is_empty());
            assert_eq!(read.columns(&[same]), groups.columns(&[slot as u32]));
            assert_eq!(read.hash(same as usize), groups.hash(slot));
            assert_eq!(adopted.insert_from(&groups, slot), same);
        }
    }

    #[test]
    fn equal_keys_share_a_slot_and_survive_serialization() {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![Some(5), None, Some(0), Some(5), None]));
        let words: ArrayRef = Arc::new(StringArray::from(vec![Some("a"), Some(""), None, Some("a"), Some("")]));
        check(&[DataType::Int64], &[Arc::clone(&numbers)], &[0, 1, 2, 0, 1]);
        check(&[DataType::Utf8], &[Arc::clone(&words)], &[0, 1, 2, 0, 1]);
        check(&[DataType::Int64, DataType::Utf8], &[numbers, words], &[0, 1, 2, 0, 1]);
    }

    #[test]
    fn signed_zeros_and_nans_form_one_group_each() {
        let values = vec![0.0, -0.0, f64::NAN, 1.5, -f64::NAN];
        let keys: ArrayRef = Arc::new(arrow_array::Float64Array::from(values));
        let mut groups = Groups::new(&[DataType::Float64]);
        assert_eq!(slots(&mut groups, &[keys]), [0, 0, 1, 2, 1]);
    }

    #[test]
    fn without_keys_there_is_one_group() {
        let mut groups = Groups::new(&[]);
        let mut found = Vec::new();
        groups.slots(&[], &[0, 0, 0], &mut found);
        assert_eq!((found, groups.len()), (vec![0, 0, 0], 1));
    }
}
