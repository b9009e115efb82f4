//! The footer of a Parquet file: its metadata and schema, including logical types that Arrow lacks.

use std::io::Read as _;
use std::sync::Arc;

use arrow_schema::{FieldRef, Fields};
use parquet::arrow::parquet_to_arrow_schema;
use parquet::basic::{ConvertedType, LogicalType, Type as PhysicalType};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};

use super::parquet_types::{LogicalText, int96_field};
use super::random_access::Cursor;
use crate::batch::DataType;
use crate::encoding::varint;

const MAGIC: &[u8] = b"PAR1";
/// The size of the end of a file: the four-byte footer length, and the magic number.
const TAIL_BYTES: u64 = 8;

pub(super) struct Footer {
    pub(super) metadata: Arc<ParquetMetaData>,
    /// The schema to decode pages with.
    pub(super) descriptor: SchemaDescriptor,
    /// The Arrow fields into which the columns are decoded. UUID, ENUM and INTERVAL leaves are annotated with a
    /// [`LogicalText`].
    pub(super) fields: Fields,
}

impl Footer {
    /// Reads the footer. The error is [`ParquetError::EOF`] if the file does not end with one.
    pub(super) fn read(file: &Cursor) -> Result<Footer> {
        let mut bytes = footer_bytes(file)?;
        let metadata = ParquetMetaDataReader::decode_metadata(&bytes).or_else(|error| {
            let repaired = FooterRepair {
                bytes: &mut bytes,
                offset: 0,
            }
            .skip_struct(&mut Vec::new());
            let decoded = repaired.and_then(|()| ParquetMetaDataReader::decode_metadata(&bytes).ok());
            decoded.ok_or(error)
        })?;
        let original = metadata.file_metadata().schema_descr();
        let descriptor = SchemaDescriptor::new(without_intervals(&original.root_schema_ptr())?);
        let schema = parquet_to_arrow_schema(&descriptor, metadata.file_metadata().key_value_metadata())?;
        let mut leaves = original.columns().iter();
        let fields = schema
            .fields()
            .iter()
            .map(|field| annotate(field, &mut leaves))
            .collect();
        Ok(Footer {
            metadata: Arc::new(metadata),
            descriptor,
            fields,
        })
    }

    /// Returns true if the program that wrote the file marks string columns as UTF-8. Old versions of Impala and Hive
    /// write strings as plain bytes.
    pub(super) fn annotates_strings(&self) -> bool {
        let mut pairs = self.metadata.file_metadata().key_value_metadata().into_iter().flatten();
        let mut leaves = self.descriptor.columns().iter();
        pairs.any(|pair| pair.key == parquet::arrow::ARROW_SCHEMA_META_KEY)
            || leaves.any(|leaf| leaf.converted_type() == ConvertedType::UTF8)
    }
}

fn footer_bytes(file: &Cursor) -> Result<Vec<u8>> {
    let missing =
        || ParquetError::EOF("no Parquet footer found: the file is incomplete or in another format".to_owned());
    let end = file.size()?.checked_sub(TAIL_BYTES).ok_or_else(missing)?;
    let mut tail = [0; TAIL_BYTES as usize];
    file.at(end).read_exact(&mut tail)?;
    let [a, b, c, d, magic @ ..] = tail;
    if magic == *b"PARE" {
        return Err(ParquetError::General("encrypted files are not supported".to_owned()));
    }
    let length = u32::from_le_bytes([a, b, c, d]);
    let start = end.checked_sub(length.into()).filter(|_| magic == MAGIC);
    let start = start.ok_or_else(missing)?;
    Ok(file.read_range(start, length as usize)?)
}

/// Replaces each INTERVAL by its 12 raw bytes, because the decoder would drop the months.
fn without_intervals(node: &TypePtr) -> Result<TypePtr> {
    let info = node.get_basic_info();
    Ok(match &**node {
        Type::GroupType { fields, .. } => Arc::new(Type::GroupType {
            basic_info: info.clone(),
            fields: fields.iter().map(without_intervals).collect::<Result<_>>()?,
        }),
        Type::PrimitiveType { .. } if info.converted_type() == ConvertedType::INTERVAL => {
            let bytes = Type::primitive_type_builder(info.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY);
            Arc::new(bytes.with_repetition(info.repetition()).with_length(12).build()?)
        }
        Type::PrimitiveType { .. } => Arc::clone(node),
    })
}

/// Annotates the leaves of a field with their logical types, consuming `leaves`.
fn annotate(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            DataType::List(annotate(item, leaves))
        }
        DataType::ListView(item) | DataType::LargeListView(item) => DataType::List(annotate(item, leaves)),
        DataType::Map(entries, sorted) => DataType::Map(annotate(entries, leaves), *sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(|field| annotate(field, leaves)).collect()),
        _ => {
            return leaves
                .next()
                .map_or_else(|| Arc::clone(field), |leaf| annotate_leaf(field, leaf));
        }
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}

fn annotate_leaf(field: &FieldRef, leaf: &ColumnDescPtr) -> FieldRef {
    let data_type = match field.data_type() {
        _ if leaf.physical_type() == PhysicalType::INT96 => return Arc::new(int96_field(field)),
        DataType::Dictionary(_, values) => values,
        other => other,
    };
    let field = field.as_ref().clone().with_data_type(data_type.clone());
    Arc::new(match (leaf.logical_type_ref(), leaf.converted_type()) {
        (Some(LogicalType::Uuid), _) => LogicalText::Uuid.annotate_field(field),
        (Some(LogicalType::Enum), _) | (_, ConvertedType::ENUM) => LogicalText::Enum.annotate_field(field),
        (_, ConvertedType::INTERVAL) => LogicalText::Interval.annotate_field(field),
        _ => field,
    })
}

/// Repairs a footer in Thrift's compact protocol by hiding one field.
///
/// Some writers put a list into field 15 of `ColumnMetaData`, which later became the number `bloom_filter_length`.
/// Thrift's own readers skip a field of the wrong type; the `parquet` crate skips only a field with an unknown id. So
/// the repair changes the field's id to an unknown one.
struct FooterRepair<'a> {
    bytes: &'a mut [u8],
    offset: usize,
}

impl FooterRepair<'_> {
    /// `FileMetaData.row_groups`, `RowGroup.columns`, `ColumnChunk.meta_data`, `ColumnMetaData.bloom_filter_length`.
    const REUSED_FIELD: [u64; 4] = [4, 1, 3, 15];
    const DEPTH_MAX: usize = 32;
    const I32: u8 = 5;

    fn byte(&mut self) -> Option<u8> {
        self.offset += 1;
        self.bytes.get(self.offset - 1).copied()
    }

    fn varint(&mut self) -> Option<u64> {
        let mut rest = self.bytes.get(self.offset..)?;
        let value = varint::read(&mut rest)?;
        self.offset = self.bytes.len() - rest.len();
        Some(value)
    }

    fn skip_bytes(&mut self, count: u64) -> Option<()> {
        let end = self.offset.checked_add(usize::try_from(count).ok()?)?;
        (end <= self.bytes.len()).then(|| self.offset = end)
    }

    /// `path` has the ids of the enclosing fields.
    fn skip_struct(&mut self, path: &mut Vec<u64>) -> Option<()> {
        let mut id = 0_u64;
        while path.len() < Self::DEPTH_MAX {
            let header = self.byte()?;
            let (delta, kind) = (header >> 4, header & 0xf);
            id = match delta {
                _ if header == 0 => return Some(()),
                0 => self.varint()? >> 1,
                delta => id + u64::from(delta),
            };
            path.push(id);
            if *path == Self::REUSED_FIELD && kind != Self::I32 && delta > 0 {
                self.bytes[self.offset - 1] |= 0xf0;
            }
            // A boolean field has its value in the header.
            if kind > 2 {
                self.skip_value(kind, path)?;
            }
            path.pop();
        }
        None
    }

    fn skip_value(&mut self, kind: u8, path: &mut Vec<u64>) -> Option<()> {
        match kind {
            1..=3 => self.skip_bytes(1),
            4..=6 => self.varint().map(drop),
            7 => self.skip_bytes(8),
            8 => self.varint().and_then(|length| self.skip_bytes(length)),
            9 | 10 => {
                // Footers have no lists of lists.
                let header = self.byte().filter(|header| !matches!(header & 0xf, 9 | 10))?;
                let length = match header >> 4 {
                    15 => self.varint()?,
                    length => length.into(),
                };
                (0..length).try_for_each(|_| self.skip_value(header & 0xf, path))
            }
            12 => self.skip_struct(path),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn footer_repair_never_panics(mut bytes in prop::collection::vec(prop_oneof![Just(0x1c), Just(0x19), any::<u8>()], 0..200)) {
            let mut walk = FooterRepair { bytes: &mut bytes, offset: 0 };
            let ended = walk.skip_struct(&mut Vec::new());
            prop_assert!(ended.is_none() || walk.bytes[walk.offset - 1] == 0);
        }
    }
}
