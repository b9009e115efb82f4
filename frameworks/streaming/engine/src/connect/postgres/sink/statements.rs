//! The SQL that applies a commit handle, which holds the rows between two snapshots. Rows are copied into temporary
//! tables. Then one statement deletes keys, and one merges rows. The text contains only quoted names from the server's
//! catalog, never a value.

use tokio_postgres::types::Type;

use super::super::catalog::Table;
use super::super::connection::quote;
use super::handle::Target;
use crate::connect::ConnectError;

#[derive(Debug)]
pub(super) struct Statements {
    pub(super) deletes: StagingTable,
    pub(super) delete: String,
    pub(super) rows: StagingTable,
    pub(super) merge: String,
}

/// A temporary table, which lasts as long as the connection and is emptied at each commit.
#[derive(Debug)]
pub(super) struct StagingTable {
    pub(super) name: String,
    pub(super) create: String,
}

/// A column of the sink, matched to the table.
struct Column {
    /// The quoted name in the table.
    name: String,
    /// The name and type in a staging table.
    definition: String,
    /// The expression that reads it from a staging table.
    value: String,
}

impl Statements {
    pub(super) fn new(target: &Target, table: &Table) -> Result<Statements, ConnectError> {
        let columns = (0..target.columns.len()).map(|index| Column::new(target, index, table));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let all: Vec<&Column> = columns.iter().collect();
        let key: Vec<&Column> = target.key.iter().map(|index| &columns[*index]).collect();
        let (deletes, rows) = (StagingTable::new("deletes", &key), StagingTable::new("rows", &all));
        let delete = format!(
            "DELETE FROM {} AS target USING {} AS staged WHERE ({}) = ({})",
            table.name,
            deletes.name,
            list(&key, |column| format!("target.{}", column.name)),
            list(&key, |column| column.value.clone()),
        );
        let merge = format!(
            "INSERT INTO {} AS target ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {} AS staged {}",
            table.name,
            list(&all, |column| column.name.clone()),
            list(&all, |column| column.value.clone()),
            rows.name,
            on_conflict(&key, all),
        );
        Ok(Statements {
            deletes,
            delete,
            rows,
            merge,
        })
    }
}

impl StagingTable {
    /// The table's name includes a hash of its columns. A new version of the job may have different columns, and one
    /// connection may commit handles of both versions.
    fn new(purpose: &str, columns: &[&Column]) -> StagingTable {
        let definitions = list(columns, |column| column.definition.clone());
        let name = format!(
            "pg_temp.proffer_{purpose}_{:08x}",
            crc32c::crc32c(definitions.as_bytes())
        );
        let create = format!("CREATE TEMPORARY TABLE IF NOT EXISTS {name} ({definitions}) ON COMMIT DELETE ROWS");
        StagingTable { name, create }
    }
}

impl Column {
    fn new(target: &Target, index: usize, table: &Table) -> Result<Column, ConnectError> {
        let (name, oid) = &target.columns[index];
        let wire = Type::from_oid(*oid).expect("wire types are built in");
        let column = table.column(name)?;
        let staged = format!("staged.c{index}");
        let is_json = [Type::JSON.oid(), Type::JSONB.oid()].contains(&column.type_oid);
        Ok(Column {
            name: quote(&column.name),
            definition: format!("c{index} pg_catalog.{}", wire.name()),
            value: match is_json && !matches!(wire, Type::TEXT | Type::JSON) {
                true => format!("pg_catalog.to_jsonb({staged})"),
                false => column.cast(&staged, &wire),
            },
        })
    }
}

fn on_conflict(key: &[&Column], mut others: Vec<&Column>) -> String {
    if key.is_empty() {
        return String::new();
    }
    others.retain(|column| key.iter().all(|key| key.name != column.name));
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
