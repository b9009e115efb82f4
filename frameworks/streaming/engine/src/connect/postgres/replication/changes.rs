//! Conversion of the table's inserts, updates and deletes to upserts and deletions.
//!
//! An update omits the large (TOASTed) values that it did not change. Each omitted value is replaced by the first of
//! these that is available:
//! 1. Its value in the old tuple, with `REPLICA IDENTITY FULL`.
//! 2. A fixed placeholder value, which the engine later replaces by the value in the key's previous row.
//! 3. Its value in the table, if the type has no placeholder or the engine has no previous row. That value may be newer
//!    than the update. It then comes from a change that the stream will deliver later, so the final row is correct.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::types::Type;

use super::follow::Transaction;
use super::pgoutput::{OldTuple, RelationColumn, Value};
use super::rows::Values;
use super::session::Session;
use super::table::SourceTable;
use crate::connect::ConnectError;
use crate::connect::postgres::text;

/// Checks if a transaction still holds its lock. Until it is released, other sessions do not see a streamed commit.
const IS_RUNNING: &str = "SELECT FROM pg_catalog.pg_locks WHERE transactionid::text::oid = $1 LIMIT 1";
const VISIBILITY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The positions of the source's columns in the tuples of the stream.
#[derive(Debug)]
pub(super) struct Layout {
    positions: Vec<usize>,
    key: Vec<usize>,
}

/// A change, with its values in the order of [`SourceTable::columns`].
#[derive(Debug)]
pub(super) struct Change<'a> {
    /// The row whose key no longer exists, after a delete or an update of the key.
    deleted_row: Option<Vec<Option<&'a [u8]>>>,
    new: Option<Vec<Option<&'a [u8]>>>,
    /// The columns that are missing in `new`.
    unchanged_toast: Vec<usize>,
}

impl Layout {
    /// Fails with the reason if the stream's columns no longer match the table's definition.
    pub(super) fn new(table: &SourceTable, columns: &[RelationColumn<'_>]) -> Result<Layout, String> {
        let position = |(index, name): (usize, &String)| {
            let found = columns.iter().position(|column| column.name == name.as_bytes());
            let found = found.ok_or_else(|| format!("column {name} was renamed, dropped or not published"))?;
            let attribute = table.definition.columns.get(name);
            if !attribute.is_some_and(|attribute| attribute.has_type(columns[found].type_oid)) {
                Err(format!("column {name} has changed its type"))
            } else if table.key.contains(&index) && !columns[found].is_identity {
                Err(format!("key column {name} is not part of the replica identity"))
            } else {
                Ok(found)
            }
        };
        Ok(Layout {
            positions: table
                .columns
                .iter()
                .enumerate()
                .map(position)
                .collect::<Result<_, _>>()?,
            key: table.key.clone(),
        })
    }

    /// Returns `None` if a tuple does not fit the layout.
    pub(super) fn change<'a>(&self, old: Option<OldTuple<'a>>, new: Option<Vec<Value<'a>>>) -> Option<Change<'a>> {
        let is_full = old.as_ref().is_some_and(|old| old.is_full);
        let mut deleted_row = match old {
            Some(old) => Some(self.project(&old.values, |_| None)?),
            None => None,
        };
        let mut unchanged_toast = Vec::new();
        let Some(new) = new else {
            return Some(Change {
                deleted_row,
                new: None,
                unchanged_toast,
            });
        };
        let new = self.project(&new, |column| match (&deleted_row, self.key.contains(&column)) {
            // A large value is never NULL. Through a partition's root, `is_full` may not hold for the partition.
            (Some(old), is_key) if is_key || is_full && old[column].is_some() => Some(old[column]),
            (_, true) => None,
            (_, false) => {
                unchanged_toast.push(column);
                Some(None)
            }
        })?;
        deleted_row.take_if(|old| self.key.iter().all(|column| old[*column] == new[*column]));
        Some(Change {
            deleted_row,
            new: Some(new),
            unchanged_toast,
        })
    }

    fn project<'a>(
        &self,
        tuple: &[Value<'a>],
        mut unchanged_toast: impl FnMut(usize) -> Option<Option<&'a [u8]>>,
    ) -> Option<Vec<Option<&'a [u8]>>> {
        let value = |(column, position): (usize, &usize)| match *tuple.get(*position)? {
            Value::Null => Some(None),
            Value::Text(bytes) => Some(Some(bytes)),
            Value::Unchanged => unchanged_toast(column),
            Value::Binary(_) => None,
        };
        self.positions.iter().enumerate().map(value).collect()
    }
}

impl Session<'_> {
    pub(super) async fn apply(
        &mut self,
        change: Change<'_>,
        transaction: &mut Transaction,
    ) -> Result<(), ConnectError> {
        if let Some(deleted_row) = &change.deleted_row {
            self.rows.delete(&self.table, deleted_row);
        }
        let Some(new) = change.new else { return Ok(()) };
        if change.unchanged_toast.is_empty() {
            return self.upsert(&new);
        }
        let placeholder_of = |column: &usize| self.rows.placeholder(*column);
        let placeholders = change.unchanged_toast.iter().map(placeholder_of);
        let placeholders: Option<Vec<&[u8]>> = placeholders.collect();
        let has_previous_row = change.deleted_row.is_none()
            && !self.position.needs_load()
            && !self.position.rejected.contains(&self.key_hash(&new));
        let current = match placeholders.is_some() && has_previous_row {
            true => None,
            false => self.select_current(&new, &change.unchanged_toast, transaction).await?,
        };
        let values = match (&current, placeholders) {
            (Some(row), _) => text::values(row),
            (None, Some(placeholders)) => placeholders.into_iter().map(Some).collect(),
            // A later change removes the row anyway.
            (None, None) => {
                self.rows.delete(&self.table, &new);
                return Ok(());
            }
        };
        let mut new = new;
        for (column, value) in change.unchanged_toast.iter().zip(values) {
            new[*column] = value;
        }
        self.upsert(&new)
    }

    /// Appends a row, and notes its key if it is rejected.
    pub(super) fn upsert(&mut self, values: &Values<'_>) -> Result<(), ConnectError> {
        if !self.rows.upsert(&self.table, values, self.position.lsn)? {
            self.position.rejected.insert(self.key_hash(values));
        }
        Ok(())
    }

    /// The hash for [`Position::rejected`](super::position::Position::rejected), which must not change.
    fn key_hash(&self, values: &Values<'_>) -> u8 {
        let key = self.table.key.iter().filter_map(|column| values[*column]);
        key.fold(0, crc32c::crc32c_append) as u8
    }

    /// Queries some columns of the row that now has the key in `values`.
    async fn select_current(
        &mut self,
        values: &[Option<&[u8]>],
        columns: &[usize],
        transaction: &mut Transaction,
    ) -> Result<Option<SimpleQueryRow>, ConnectError> {
        while !transaction.is_visible {
            let lock = self
                .client
                .query_typed_opt(IS_RUNNING, &[(&transaction.xid, Type::OID)])
                .await;
            match lock.map_err(|error| self.query_error(error))? {
                Some(_) => tokio::time::sleep(VISIBILITY_POLL_INTERVAL).await,
                None => transaction.is_visible = true,
            }
        }
        let table = &self.table;
        let key = table.key.iter().map(|column| values[*column].unwrap_or_default());
        let (select, condition) = (table.select(columns.iter().copied()), table.compare_key("=", key));
        let rows = text::scan(&self.client, &format!("{select} WHERE {condition}")).await;
        let row = pin!(rows.map_err(|error| self.query_error(error))?).try_next().await;
        row.map_err(|error| self.query_error(error))
    }
}
