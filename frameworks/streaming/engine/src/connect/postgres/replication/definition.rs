//! Detection of DDL that logical replication does not report, but that makes the rows of a job differ from the table.
//!
//! A definition has the identities and versions (`xmin`) of catalog rows, and not their contents. So DDL shows even if
//! it was undone before the next check.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

/// The catalog entries that a job depends on. Positions of version 1 lack the fields that have a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    /// The table's OID.
    pub(super) table: u32,
    /// The table's `relfilenode`, which changes when the table is rewritten or truncated.
    pub(super) file: u32,
    /// The OID of the TOAST table, or 0. A rewrite by ALTER TABLE replaces it, but VACUUM FULL and TRUNCATE do not.
    #[serde(default)]
    pub(super) toast: u32,
    pub(super) key: Vec<String>,
    /// The columns that the job reads.
    pub(super) columns: BTreeMap<String, Attribute>,
    /// The partitions at all levels, by OID.
    #[serde(default)]
    pub(super) partitions: BTreeMap<u32, Partition>,
    /// The publication's OID and `xmin`, and the OID of its entry for the table (0 if it has none).
    pub(super) publication: Option<[u32; 3]>,
    /// Without such an entry, the `xmin` of each catalog row that can publish the table through a schema or a parent.
    #[serde(default)]
    pub(super) membership: Option<Vec<u32>>,
}

/// A row of `pg_attribute`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attribute {
    pub(super) number: i16,
    pub(super) type_oid: u32,
    pub(super) modifier: i32,
    /// The transaction that last altered the column, if it is known.
    pub(super) xmin: Option<u32>,
    /// The number of enum labels and composite fields in the column's type, by their `xmin`. Altering one lowers a
    /// count, but adding a label does not.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) type_parts: BTreeMap<u32, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partition {
    pub(super) file: u32,
    /// The transaction that attached the partition.
    pub(super) xmin: u32,
}

/// The rows that the source must read again, because they may have changed without being replicated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Refresh {
    /// New partitions. The job has none of their rows yet.
    Partitions(BTreeSet<u32>),
    Table,
}

impl Definition {
    /// Describes a difference from `new` that stops the source.
    pub(super) fn conflict(&self, new: &Definition) -> Option<String> {
        if self.table != new.table {
            return Some("the table was replaced by another one".to_owned());
        }
        if self.key != new.key {
            return Some("its primary key has changed".to_owned());
        }
        if self.publication != new.publication {
            return Some("its publication was altered or dropped, so changes may be missing".to_owned());
        }
        new.columns.iter().find_map(|(name, attribute)| {
            let change = match self.columns.get(name) {
                Some(old) if old.number == attribute.number => return None,
                Some(_) => "was replaced by another column",
                None => "was not read by the job when it loaded the table",
            };
            Some(format!("column {name} {change}"))
        })
    }

    /// Returns true if both have the same table, key, publication and set of columns.
    pub(super) fn agrees_with(&self, other: &Definition) -> bool {
        self.conflict(other).is_none() && other.conflict(self).is_none()
    }

    /// The columns whose values may differ in `new`. The catalog does not show whether ALTER TABLE had a USING clause.
    pub(super) fn altered_columns<'a>(&'a self, new: &'a Definition) -> impl Iterator<Item = &'a String> {
        let is_rewritten = self.is_rewritten(new) || self.has_lost_partition(new);
        let altered = new.columns.iter().filter(move |(name, new)| {
            self.columns.get(*name).is_some_and(|old| {
                let lost_part = |(xmin, count)| new.type_parts.get(xmin) < Some(count);
                let is_retyped = !old.has_type(new.type_oid) || old.type_parts.iter().any(lost_part);
                is_retyped || is_rewritten && (old.modifier, old.xmin) != (new.modifier, new.xmin)
            })
        });
        altered.map(|(name, _)| name)
    }

    /// Adds the rows that may differ in `new` to `pending`.
    pub(super) fn refresh(&self, new: &Definition, pending: Option<Refresh>) -> Option<Refresh> {
        // SET UNLOGGED is refused for a table that a publication names.
        let is_named = new.publication.is_some_and(|[_, _, entry]| entry != 0);
        let was_unpublished = self.is_rewritten(new) || self.membership.is_some() && self.membership != new.membership;
        if !is_named && was_unpublished || self.has_lost_partition(new) || self.altered_columns(new).next().is_some() {
            return Some(Refresh::Table);
        }
        let mut partitions = match pending {
            Some(Refresh::Table) => return pending,
            Some(Refresh::Partitions(partitions)) => partitions,
            None => BTreeSet::new(),
        };
        partitions.extend(new.partitions.keys().filter(|oid| !self.partitions.contains_key(oid)));
        (!partitions.is_empty()).then_some(Refresh::Partitions(partitions))
    }

    /// Returns true for the OID of the table or of one of its partitions.
    pub(super) fn includes(&self, relation: u32) -> bool {
        relation == self.table || self.partitions.contains_key(&relation)
    }

    /// Returns true if ALTER TABLE may have rewritten the table.
    fn is_rewritten(&self, new: &Definition) -> bool {
        self.file != new.file && (self.toast == 0 || self.toast != new.toast)
    }

    /// Returns true if a partition was detached, dropped, truncated or rewritten.
    fn has_lost_partition(&self, new: &Definition) -> bool {
        let mut partitions = self.partitions.iter();
        partitions.any(|(oid, partition)| new.partitions.get(oid) != Some(partition))
    }
}

impl Attribute {
    /// Returns true if the column has this type. `varchar` and `text` count as the same, and so do the integers.
    pub(super) fn has_type(&self, oid: u32) -> bool {
        let are_both = |types: &[Type]| {
            let is_listed = |oid| types.iter().any(|listed| listed.oid() == oid);
            is_listed(self.type_oid) && is_listed(oid)
        };
        self.type_oid == oid
            || are_both(&[Type::TEXT, Type::VARCHAR])
            || are_both(&[Type::INT2, Type::INT4, Type::INT8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: Partition = Partition { file: 21, xmin: 701 };

    /// The refresh after `change`, in a table that its publication names or not.
    fn refresh(is_named: bool, change: fn(&mut Definition)) -> Option<Refresh> {
        let attribute = Attribute {
            number: 1,
            type_oid: 23,
            modifier: -1,
            xmin: Some(700),
            type_parts: BTreeMap::from([(600, 2)]),
        };
        let old = Definition {
            table: 10,
            file: 11,
            toast: 12,
            key: vec!["c".to_owned()],
            columns: BTreeMap::from([("c".to_owned(), attribute)]),
            partitions: BTreeMap::from([(20, PARTITION)]),
            publication: Some([30, 702, u32::from(is_named)]),
            membership: Some(Vec::new()),
        };
        let mut new = old.clone();
        change(&mut new);
        assert_eq!(old.conflict(&new), None);
        old.refresh(&new, None)
    }

    fn column(definition: &mut Definition) -> &mut Attribute {
        definition.columns.get_mut("c").unwrap()
    }

    #[test]
    fn ddl_that_cannot_change_rows_needs_no_refresh() {
        assert_eq!(refresh(true, |new| (new.file, new.toast) = (13, 14)), None);
        assert_eq!(
            refresh(false, |new| (new.file, column(new).xmin) = (13, Some(800))),
            None
        );
        assert_eq!(refresh(false, |new| column(new).type_parts.extend([(800, 1)])), None);
        assert_eq!(refresh(false, |new| new.columns.clear()), None);
    }

    #[test]
    fn only_a_new_partition_is_read_alone() {
        let added = refresh(true, |new| new.partitions.extend([(22, PARTITION)]));
        assert_eq!(added, Some(Refresh::Partitions(BTreeSet::from([22]))));
        assert_eq!(refresh(true, |new| new.partitions.clear()), Some(Refresh::Table));
    }
}
