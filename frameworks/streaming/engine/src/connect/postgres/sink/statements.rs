//! The SQL that applies a commit handle, which holds the rows between two snapshots. Rows are copied into temporary
//! tables. Then one statement deletes keys, and one merges rows. The text contains only quoted names from the server's
//! catalog, never a value.

use tokio_postgres::types::Type;

use super::super::catalog::Table;
use super::super::connection::quote;
use super::handle::Target;
use super::staging::StagingTable;
use crate::connect::ConnectError;

#[derive(Debug)]
pub(super) struct Statements {
    pub(super) table: String,
    pub(super) deletes: StagingTable,
    pub(super) rows: StagingTable,
    pub(super) columns: Vec<Column>,
    key: Vec<usize>,
}

/// A column of the sink, matched to the table.
#[derive(Debug)]
pub(super) struct Column {
    /// The quoted name in the table.
    pub(super) name: String,
    /// That name as an operand of a comparison.
    operand: String,
    /// The name and type in a staging table.
    definition: String,
    /// The constraint of the staged rows that rejects a key which the table would round, or an empty text.
    constraint: String,
    /// The expression that reads it from a staging table.
    pub(super) value: String,
    pub(super) is_key: bool,
}

impl Statements {
    pub(super) fn new(target: &Target, table: &Table) -> Result<Statements, ConnectError> {
        let columns = (0..target.columns.len()).map(|index| Column::new(target, index, table));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let all: Vec<&Column> = columns.iter().collect();
        let key: Vec<&Column> = target.key.iter().map(|index| &columns[*index]).collect();
        let key_columns = list(&key, |column| column.definition.clone());
        let row_columns = list(&all, |column| format!("{} {}", column.definition, column.constraint));
        Ok(Statements {
            table: table.name.to_string(),
            deletes: StagingTable::new("deletes", &key_columns),
            rows: StagingTable::new("rows", &row_columns),
            key: target.key.clone(),
            columns,
        })
    }

    fn key(&self) -> Vec<&Column> {
        self.key.iter().map(|index| &self.columns[*index]).collect()
    }

    /// The condition that `target` and `staged` have the same key.
    pub(super) fn same_key(&self) -> String {
        let stored = list(&self.key(), |column| format!("target.{}", column.operand));
        format!("({stored}) = ({})", list(&self.key(), |column| column.value.clone()))
    }

    /// Deletes the keys of `staged`, which selects from either staging table.
    pub(super) fn delete(&self, staged: &str) -> String {
        let (table, same_key) = (&self.table, self.same_key());
        format!("DELETE FROM {table} AS target USING {staged} WHERE {same_key}")
    }

    /// Inserts or upserts the rows of `staged`.
    pub(super) fn merge(&self, staged: &str) -> String {
        let all: Vec<&Column> = self.columns.iter().collect();
        format!(
            "INSERT INTO {} AS target ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {staged} {}",
            self.table,
            list(&all, |column| column.name.clone()),
            list(&all, |column| column.value.clone()),
            on_conflict(&self.key(), all),
        )
    }
}

impl Column {
    fn new(target: &Target, index: usize, table: &Table) -> Result<Column, ConnectError> {
        let (name, oid) = &target.columns[index];
        let wire = Type::from_oid(*oid).expect("wire types are built in");
        let column = table.column(name)?;
        let staged = format!("staged.c{index}");
        let is_json = [Type::JSON.oid(), Type::JSONB.oid()].contains(&column.type_oid);
        let is_key = target.key.contains(&index);
        let is_exact = column.is_exact(&format!("c{index}"), &wire).filter(|_| is_key);
        let constraint = quote(&format!(
            "key c{index} would lose precision: round it, or widen the column"
        ));
        Ok(Column {
            constraint: is_exact.map_or_else(String::new, |check| format!("CONSTRAINT {constraint} CHECK ({check})")),
            name: quote(&column.name),
            operand: column.operand(),
            is_key,
            definition: format!("c{index} pg_catalog.{}", wire.name()),
            value: match is_json && !matches!(wire, Type::TEXT | Type::JSON) {
                true => format!("pg_catalog.to_jsonb({staged})"),
                false if is_key => column.key(&staged, &wire),
                false => column.cast(&staged, &wire),
            },
        })
    }
}

fn on_conflict(key: &[&Column], mut others: Vec<&Column>) -> String {
    if key.is_empty() {
        return String::new();
    }
    others.retain(|column| !column.is_key);
    let key = list(key, |column| column.name.clone());
    let assignments = list(&others, |column| format!("{0} = excluded.{0}", column.name));
    match others.is_empty() {
        true => format!("ON CONFLICT ({key}) DO NOTHING"),
        false => format!("ON CONFLICT ({key}) DO UPDATE SET {assignments}"),
    }
}

fn list(columns: &[&Column], text: impl Fn(&Column) -> String) -> String {
    let texts: Vec<String> = columns.iter().map(|column| text(column)).collect();
    texts.join(", ")
}
