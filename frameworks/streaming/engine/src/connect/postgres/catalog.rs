//! The definition of a table, read from the server's catalog. SQL statements use the table and column names from the
//! catalog, and not the text of the user's options.

use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::connection::{Database, TableName, classify, quote};
use crate::connect::ConnectError;

const TABLE: &str = "
    SELECT c.oid, n.nspname::text, c.relname::text
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid = pg_catalog.to_regclass($1)";

/// Lists a table's columns. If a column's type is a domain, the query returns the domain's base type.
const COLUMNS: &str = "
    WITH RECURSIVE types(attnum, oid) AS (
        SELECT attnum, atttypid FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attnum, t.typbasetype FROM types JOIN pg_catalog.pg_type t USING (oid) WHERE t.typtype = 'd'
    )
    SELECT a.attname::text, t.oid, pg_catalog.format_type(t.oid, -1)
    FROM types
    JOIN pg_catalog.pg_attribute a ON a.attrelid = $1 AND a.attnum = types.attnum
    JOIN pg_catalog.pg_type t ON t.oid = types.oid AND t.typtype <> 'd'
    ORDER BY a.attnum";

/// A table or view.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) oid: u32,
    /// The name with its schema.
    pub(super) name: TableName,
    pub(super) columns: Vec<TableColumn>,
}

#[derive(Debug)]
pub(super) struct TableColumn {
    pub(super) name: String,
    /// The column's type, or the base type of its domain.
    pub(super) type_oid: u32,
    /// That type as the server writes it in SQL, without a length.
    pub(super) type_name: String,
}

impl Table {
    /// Resolves a name, and reads the columns. A missing table is a permanent error.
    pub(super) async fn read(client: &Client, database: &Database, name: &TableName) -> Result<Table, ConnectError> {
        let failed = |error| classify(format!("failed to read the definition of {name} in {database}"), error);
        let found = client.query_typed_opt(TABLE, &[(&name.to_string(), Type::TEXT)]).await;
        let Some(table) = found.map_err(failed)? else {
            return Err(ConnectError::permanent_msg(format!("{database} has no table {name}")));
        };
        let oid: u32 = table.get(0);
        let columns = client
            .query_typed(COLUMNS, &[(&oid, Type::OID)])
            .await
            .map_err(failed)?;
        let columns = columns.iter().map(|row| TableColumn {
            name: row.get(0),
            type_oid: row.get(1),
            type_name: row.get(2),
        });
        let name = TableName {
            schema: Some(table.get(1)),
            name: table.get(2),
        };
        let columns = columns.collect();
        Ok(Table { oid, name, columns })
    }

    /// Finds the column with this name, or else the only one whose name differs in case.
    pub(super) fn column(&self, name: &str) -> Result<&TableColumn, ConnectError> {
        let exact = self.columns.iter().find(|column| column.name == name);
        let mut similar = self
            .columns
            .iter()
            .filter(|column| column.name.eq_ignore_ascii_case(name));
        let found = exact.or_else(|| similar.next().filter(|_| similar.next().is_none()));
        found.ok_or_else(|| {
            let names: Vec<String> = self.columns.iter().map(|column| quote(&column.name)).collect();
            let (table, name, names) = (&self.name, quote(name), names.join(", "));
            ConnectError::permanent_msg(format!("table {table} has no column {name}; its columns are {names}"))
        })
    }
}

impl TableColumn {
    /// Returns SQL that makes `expression`, of type `wire`, assignable to and comparable with this column. Only text
    /// needs a cast, to types such as `uuid`, `jsonb` and enums. The cast has no length, so it never truncates.
    pub(super) fn cast(&self, expression: &str, wire: &Type) -> String {
        if matches!(*wire, Type::TEXT | Type::TEXT_ARRAY) && self.type_oid != wire.oid() {
            format!("{expression}::{}", self.type_name)
        } else {
            expression.to_owned()
        }
    }
}
