//! The options of the PostgreSQL source.

use std::sync::Arc;

use super::halt::reload_remedy;
use crate::batch::{Field, SchemaRef};
use crate::changes::{BEFORE, DELETES};
use crate::connect::postgres::connection::{Database, TableName, is_identifier};
use crate::connect::postgres::decode::Conversion;
use crate::connect::{OptionError, Options};
use crate::format::{self, Columns};
use crate::options::table;

#[derive(Debug)]
pub(in crate::connect) struct SourceConfig {
    pub(super) database: Database,
    pub(super) table: TableName,
    /// The schema of the batches: the columns to read, plus the deletion flag [`DELETES`] if changes are replicated.
    pub(super) schema: SchemaRef,
    /// The declared primary key. Empty while the options are only being validated, and for a bounded source.
    pub(super) key: Vec<String>,
    /// `None` leaves the choice to the stored position.
    pub(super) conversion: Option<Conversion>,
    /// `None` for a bounded source.
    pub(super) replication: Option<Replication>,
    pub(super) reload_remedy: String,
}

#[derive(Debug)]
pub(super) struct Replication {
    /// Has only lower-case letters, digits and underscores.
    pub(super) slot: String,
    pub(super) publication: String,
    pub(super) on_truncate: OnTruncate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnTruncate {
    Delete,
    Stop,
    Ignore,
}

impl SourceConfig {
    /// Parses the options. For each primary key column, `columns` has an internal column with the prefix [`BEFORE`].
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        format::check_types(columns.wanted())?;
        let declared = columns.declared().fields().iter();
        let key = declared.filter_map(|field| field.name().strip_prefix(BEFORE));
        Ok(SourceConfig {
            database: Database::parse(options)?,
            table: TableName::parse(options)?,
            schema: Arc::clone(columns.wanted()),
            key: key.map(str::to_owned).collect(),
            conversion: Conversion::parse(options)?,
            replication: match options.value::<bool>(table::postgres_source::BOUNDED)? {
                true => None,
                false => Some(Replication::parse(options)?),
            },
            reload_remedy: reload_remedy("JOB", "TABLE"),
        })
    }

    /// The columns that are read from the table.
    pub(super) fn fields(&self) -> impl Iterator<Item = &Field> {
        let fields = self.schema.fields().iter().map(|field| &**field);
        fields.filter(|field| field.name() != DELETES)
    }

    /// Returns true if the schema can represent a deletion, a row in which all columns but the key are NULL.
    pub(super) fn can_delete(&self) -> bool {
        let is_optional = |field: &Field| field.is_nullable() || self.key.contains(field.name());
        !self.key.is_empty() && self.fields().all(is_optional)
    }

    /// The prefix of the source's error messages.
    pub(super) fn error_context(&self) -> String {
        format!("failed to read table {} of {}", self.table, self.database)
    }
}

impl Replication {
    fn parse(options: &mut Options) -> Result<Replication, OptionError> {
        let slot = options.string(table::postgres_source::SLOT)?;
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        if !is_identifier(&slot) || !slot.bytes().all(is_allowed) {
            return Err(table::postgres_source::SLOT.invalid());
        }
        let publication = options
            .optional(table::postgres_source::PUBLICATION)?
            .unwrap_or_else(|| slot.clone());
        if !is_identifier(&publication) {
            return Err(table::postgres_source::PUBLICATION.invalid());
        }
        Ok(Replication {
            slot,
            publication,
            on_truncate: match options.string(table::postgres_source::ON_TRUNCATE)?.as_str() {
                "stop" => OnTruncate::Stop,
                "ignore" => OnTruncate::Ignore,
                _ => OnTruncate::Delete,
            },
        })
    }
}
