//! Rewrites Debezium rows as plain JSON objects that contain only the columns that the job uses. The *layout* of a
//! schema maps each JSON member to its column and encoding. Recently used layouts are cached.

use arrow_schema::FieldRef;

use super::Members;
use super::schema::{DebeziumOptions, Encoding};
use super::value::ValueWriter;
use crate::changes::{BEFORE, DELETES};
use crate::encoding::json_nested::Node;
use crate::encoding::json_write::put_text;
use crate::encoding::text;
use crate::format::column_lookup::{ColumnLookup, NameMatch};
use crate::format::{Columns, DecodeError};
use crate::options::OptionError;

/// The size of the schema cache. Tables may share a topic, and keys have their own schema.
const SCHEMAS_MAX: usize = 16;
/// The maximum number of cached members for each schema.
const MEMBERS_MAX: usize = 4_096;

/// The part of a change record that a JSON object represents, which determines the columns to extract from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowPart {
    /// All columns of a row that is inserted or replaced.
    Row,
    /// The primary key before an update. It fills the internal columns whose names start with [`BEFORE`].
    OldKey,
    /// All columns of a row that is deleted.
    DeletedRow,
    /// The primary key of a row that is deleted.
    DeletedKey,
}

#[derive(Debug)]
pub(super) struct RowWriter {
    columns: Vec<Column>,
    names: ColumnLookup,
    /// The schema cache, most recently used first.
    layouts: Vec<RowLayout>,
    values: ValueWriter,
    /// The two possible endings of an output object: the member [`DELETES`] set to false (upsert), and set to true
    /// (deletion).
    suffixes: [Vec<u8>; 2],
    unescaped: Vec<u8>,
}

#[derive(Debug)]
struct Column {
    field: FieldRef,
    is_used: bool,
    /// For a primary key column: the quoted name of the column that receives its old value.
    old_key_name: Option<Vec<u8>>,
    /// The encoding that the option `type.COLUMN` sets, for records without a schema.
    encoding: Encoding,
}

/// The cached row layout of one schema.
#[derive(Debug)]
struct RowLayout {
    /// The schema as JSON. It is empty for records without one.
    schema: Box<[u8]>,
    encoding: Encoding,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    /// The member's name as JSON, including the quotes.
    name: Box<[u8]>,
    column: Option<usize>,
    encoding: Encoding,
}

impl RowWriter {
    pub(super) fn new(columns: &Columns, options: &DebeziumOptions) -> Result<RowWriter, OptionError> {
        let declared = columns.declared();
        let column = |(field, encoding): (&FieldRef, Encoding)| {
            let before = format!("{BEFORE}{}", field.name());
            Column {
                is_used: columns.wanted().index_of(field.name()).is_ok(),
                old_key_name: declared.index_of(&before).is_ok().then(|| quoted(&before)),
                field: field.clone(),
                encoding,
            }
        };
        Ok(RowWriter {
            columns: declared
                .fields()
                .iter()
                .zip(options.encodings(declared)?)
                .map(column)
                .collect(),
            names: ColumnLookup::new(&Columns::all(declared)),
            layouts: Vec::new(),
            values: ValueWriter::new(options.timestamps),
            suffixes: [":false}", ":true}"].map(|end| [&quoted(DELETES), end.as_bytes()].concat()),
            unescaped: Vec::new(),
        })
    }

    /// Returns true if the primary key columns are known.
    pub(super) fn has_primary_key(&self) -> bool {
        self.columns.iter().any(|column| column.old_key_name.is_some())
    }

    /// The cached schemas that are objects.
    pub(super) fn schemas(&self) -> impl Iterator<Item = &[u8]> {
        let schemas = self.layouts.iter().map(|layout| &*layout.schema);
        schemas.filter(|schema| schema.starts_with(b"{"))
    }

    /// Sets the schema for [`RowWriter::write`].
    pub(super) fn select(&mut self, schema: Option<&[u8]>) {
        let schema = schema.unwrap_or_default();
        if let Some(index) = self.layouts.iter().position(|layout| *layout.schema == *schema) {
            return self.layouts[..=index].rotate_right(1);
        }
        self.layouts.truncate(SCHEMAS_MAX - 1);
        let layout = RowLayout {
            schema: schema.into(),
            encoding: Encoding::for_rows(schema),
            members: Vec::new(),
        };
        self.layouts.insert(0, layout);
    }

    /// Merges `parts` into one JSON object.
    pub(super) fn write(&mut self, parts: &[(RowPart, &[u8])]) -> Result<&[u8], DecodeError> {
        self.values.json.clear();
        self.values.json.push(b'{');
        let mut deletes = false;
        for &(part, object) in parts {
            let keys = self.write_part(part, object)?;
            deletes = matches!(part, RowPart::DeletedRow | RowPart::DeletedKey);
            if deletes
                && keys
                    < self
                        .columns
                        .iter()
                        .filter(|column| column.old_key_name.is_some())
                        .count()
            {
                return Err(DecodeError::new(
                    "a deletion lacks the primary key: declare the database's key, or set REPLICA IDENTITY FULL there",
                ));
            }
        }
        self.values.json.extend_from_slice(&self.suffixes[usize::from(deletes)]);
        Ok(&self.values.json)
    }

    /// Appends members, each followed by a comma. Returns the number of non-NULL primary key columns.
    fn write_part(&mut self, part: RowPart, object: &[u8]) -> Result<usize, DecodeError> {
        let malformed = |_| DecodeError::new("the row of the Debezium record is not a JSON object");
        let mut members = Members::new(object).map_err(malformed)?;
        let (mut expected, mut keys) = (0, 0);
        while let Some(name) = members.next_name(&mut self.unescaped).map_err(malformed)? {
            let value = members.scanner.value(&mut self.unescaped).map_err(malformed)?;
            let index = self.member(name, expected)?;
            expected = index + 1;
            let member = &self.layouts[0].members[index];
            let Some(column) = member.column.map(|column| &self.columns[column]) else {
                continue;
            };
            keys += usize::from(column.old_key_name.is_some() && value != b"null");
            let name = match (part, &column.old_key_name) {
                (RowPart::OldKey, Some(before)) => before,
                (RowPart::Row | RowPart::DeletedRow, _) | (RowPart::DeletedKey, Some(_)) if column.is_used => name,
                _ => continue,
            };
            self.values.json.extend_from_slice(name);
            self.values.json.push(b':');
            self.values.column(value, &member.encoding, &column.field)?;
            self.values.json.push(b',');
        }
        Ok(keys)
    }

    /// Finds a member in the current layout, or adds it. Members usually arrive in the same order.
    fn member(&mut self, quoted: &[u8], expected: usize) -> Result<usize, DecodeError> {
        let RowLayout { encoding, members, .. } = &mut self.layouts[0];
        let mut indexes = (expected..members.len()).chain(0..expected.min(members.len()));
        if let Some(index) = indexes.find(|index| *members[*index].name == *quoted) {
            return Ok(index);
        }
        let name = Node::parse(text::utf8(quoted)?);
        let name = name.as_ref().and_then(Node::scalar).unwrap_or_default();
        let column = match self.names.find(name.as_bytes()) {
            // Names that begin with NUL are reserved for the engine.
            NameMatch::Column(column) | NameMatch::CaseInsensitive(column) if !name.starts_with('\0') => Some(column),
            _ => None,
        };
        let encoding = match (encoding.field(name), column) {
            (declared_encoding, Some(column)) if matches!(declared_encoding.innermost(), Encoding::Unknown) => {
                &self.columns[column].encoding
            }
            (declared_encoding, _) => declared_encoding,
        };
        members.truncate(MEMBERS_MAX - 1);
        members.push(Member {
            name: quoted.into(),
            column,
            encoding: encoding.clone(),
        });
        Ok(members.len() - 1)
    }
}

fn quoted(name: &str) -> Vec<u8> {
    let mut quoted = Vec::new();
    put_text(name, &mut quoted);
    quoted
}
