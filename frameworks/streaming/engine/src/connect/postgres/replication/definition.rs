//! Detection of DDL that logical replication does not report, but that makes the rows of a job differ from the table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

/// The catalog entries that a job depends on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    /// The table's OID.
    pub(super) table: u32,
    /// The table's `relfilenode`, which changes when the table is rewritten.
    pub(super) file: u32,
    pub(super) key: Vec<String>,
    /// The columns that the job reads.
    pub(super) columns: BTreeMap<String, Attribute>,
    /// The publication's OID and `xmin`, and the OID of its entry for the table (0 if it has none).
    pub(super) publication: Option<[u32; 3]>,
}

/// A row of `pg_attribute`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attribute {
    pub(super) number: i16,
    pub(super) type_oid: u32,
    pub(super) modifier: i32,
    /// The transaction that last altered the column. `None` while older rows take the column's value from its default
    /// (`atthasmissing`), because any table rewrite then updates the column's catalog row.
    pub(super) xmin: Option<u32>,
}

impl Definition {
    /// Describes a difference from `new` that invalidates the rows that were read.
    pub(super) fn conflict(&self, new: &Definition) -> Option<String> {
        if self.table != new.table {
            return Some("the table was replaced by another one".to_owned());
        }
        if self.key != new.key {
            return Some("its primary key has changed".to_owned());
        }
        if self.publication != new.publication {
            return Some("its publication was altered, so changes may be missing".to_owned());
        }
        new.columns.iter().find_map(|(name, attribute)| {
            let change = match self.columns.get(name) {
                Some(old) => old.conflict(attribute, self.file != new.file)?,
                None => "was not read by the job when it loaded the table",
            };
            Some(format!("column {name} {change}"))
        })
    }
}

impl Attribute {
    fn conflict(&self, new: &Attribute, is_rewritten: bool) -> Option<&'static str> {
        let is_altered = self.modifier != new.modifier || self.xmin.is_some() && self.xmin != new.xmin;
        if self.number != new.number {
            Some("was replaced by another column")
        } else if !self.has_type(new.type_oid) {
            Some("has changed its type")
        } else {
            (is_altered && is_rewritten).then_some("was altered, and its values were rewritten")
        }
    }

    /// Returns true if the column has this type. `varchar` and `text` count as the same.
    pub(super) fn has_type(&self, oid: u32) -> bool {
        let is_text = |oid| oid == Type::TEXT.oid() || oid == Type::VARCHAR.oid();
        self.type_oid == oid || is_text(self.type_oid) && is_text(oid)
    }
}
