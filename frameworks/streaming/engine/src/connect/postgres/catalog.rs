//! The definition of a table, read from the server's catalog. SQL statements use the table and column names from the
//! catalog, and not the text of the user's options.

use postgres_protocol::escape::escape_literal;
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::connection::{Database, TableName, classify, quote};
use crate::connect::ConnectError;

const TABLE: &str = "
    SELECT c.oid, n.nspname::text, c.relname::text
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid = pg_catalog.to_regclass($1)";

/// Lists a table's columns with their types and the types of their elements. Domains are replaced by their base types.
const COLUMNS: &str = "
    WITH RECURSIVE types(attnum, oid, is_element) AS (
        SELECT attnum, atttypid, false FROM pg_catalog.pg_attribute
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attnum, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END, is_element OR t.typtype <> 'd'
        FROM types JOIN pg_catalog.pg_type t USING (oid)
        WHERE t.typtype = 'd' OR NOT is_element AND t.typoutput = 'pg_catalog.array_out'::pg_catalog.regproc
    )
    SELECT a.attname::text, t.oid, pg_catalog.format_type(t.oid, -1), pg_catalog.format_type(a.atttypid, a.atttypmod),
        is_element, t.typdelim, t.typtype IN ('c', 'r', 'm')
    FROM types
    JOIN pg_catalog.pg_attribute a ON a.attrelid = $1 AND a.attnum = types.attnum
    JOIN pg_catalog.pg_type t ON t.oid = types.oid AND t.typtype <> 'd'
    ORDER BY a.attnum, is_element";

/// A table or view.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) oid: u32,
    /// The name with its schema.
    pub(super) name: TableName,
    pub(super) columns: Vec<TableColumn>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableColumn {
    pub(super) name: String,
    /// The column's type, or the base type of its domain.
    pub(super) type_oid: u32,
    /// That type as the server writes it in SQL, without a length.
    pub(super) type_name: String,
    /// The type as it was declared, with its length, precision or domain.
    pub(super) declared_type: String,
    /// The elements, if the type is an array.
    pub(super) element: Option<Element>,
    /// True for `money`, for user-defined composite and range types, and for arrays of them.
    pub(super) may_hold_money: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Element {
    /// The type of the elements, or the base type of their domain.
    pub(super) type_oid: u32,
    /// The character between the elements in the array's text.
    pub(super) delimiter: u8,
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
        let rows = client.query_typed(COLUMNS, &[(&oid, Type::OID)]).await;
        let mut columns: Vec<TableColumn> = Vec::new();
        for row in rows.map_err(failed)? {
            let (type_oid, is_element, is_container) = (row.get(1), row.get(4), row.get(6));
            let may_hold_money = Type::from_oid(type_oid).map_or(is_container, |built_in| built_in == Type::MONEY);
            match columns.last_mut().filter(|_| is_element) {
                Some(array) => {
                    let delimiter = row.get::<_, i8>(5).cast_unsigned();
                    array.element = Some(Element { type_oid, delimiter });
                    array.may_hold_money = may_hold_money;
                }
                None => columns.push(TableColumn {
                    name: row.get(0),
                    type_oid,
                    type_name: row.get(2),
                    declared_type: row.get(3),
                    element: None,
                    may_hold_money,
                }),
            }
        }
        let name = TableName {
            schema: Some(table.get(1)),
            name: table.get(2),
        };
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
    /// An unnamed column of a built-in type.
    #[cfg(any(test, fuzzing))]
    pub(super) fn built_in(source: &Type) -> TableColumn {
        let element = match source.kind() {
            tokio_postgres::types::Kind::Array(element) => Some(Element {
                type_oid: element.oid(),
                delimiter: if *element == Type::BOX { b';' } else { b',' },
            }),
            _ => None,
        };
        TableColumn {
            name: String::new(),
            type_oid: source.oid(),
            type_name: source.name().to_owned(),
            declared_type: source.name().to_owned(),
            element,
            may_hold_money: false,
        }
    }

    /// Returns SQL for this column as an operand of a comparison. A domain over an enum has no operators of its own.
    pub(super) fn operand(&self) -> String {
        match Type::from_oid(self.type_oid) {
            Some(_) => quote(&self.name),
            None => format!("{}::{}", quote(&self.name), self.type_name),
        }
    }

    /// Returns SQL for the value of this column that has this text.
    pub(super) fn literal(&self, text: &[u8]) -> String {
        format!("{}::{}", escape_literal(&String::from_utf8_lossy(text)), self.type_name)
    }

    /// Returns SQL that makes `expression`, of type `wire`, assignable to and comparable with this column. Only text
    /// needs a cast, to types such as `uuid`, `jsonb` and enums. The cast has no length, so it never truncates.
    pub(super) fn cast(&self, expression: &str, wire: &Type) -> String {
        if matches!(*wire, Type::TEXT | Type::TEXT_ARRAY) && self.type_oid != wire.oid() {
            format!("{expression}::{}", self.type_name)
        } else {
            expression.to_owned()
        }
    }

    /// Returns a condition that the column stores `expression`, of type `wire`, without rounding it. `None` if the column
    /// never rounds.
    pub(super) fn is_exact(&self, expression: &str, wire: &Type) -> Option<String> {
        let (value, declared) = (self.cast(expression, wire), &self.declared_type);
        let is_converted = *wire != Type::TEXT && self.type_oid != wire.oid();
        match Type::from_oid(self.type_oid).filter(|_| is_converted || *declared != self.type_name)? {
            // A floating-point number is read through its text, so the `real` 0.1 counts as the DOUBLE 0.1.
            Type::FLOAT4 | Type::FLOAT8 if is_converted => {
                Some(format!("{value}::{declared}::text::numeric = {value}"))
            }
            Type::INT2 | Type::INT4 | Type::INT8 if matches!(*wire, Type::INT4 | Type::INT8) => None,
            Type::INT2 | Type::INT4 | Type::INT8 | Type::NUMERIC | Type::INTERVAL | Type::DATE => {
                Some(format!("{value}::{declared} = {value}"))
            }
            Type::TIME | Type::TIMETZ | Type::TIMESTAMP | Type::TIMESTAMPTZ => {
                Some(format!("{value}::{declared} = {value}"))
            }
            _ => None,
        }
    }

    /// Like [`TableColumn::cast`], for a key. It equals only a value from which it does not differ by rounding.
    pub(super) fn key(&self, expression: &str, wire: &Type) -> String {
        let is_float = [Type::FLOAT4.oid(), Type::FLOAT8.oid()].contains(&self.type_oid);
        match self.is_exact(expression, wire).filter(|_| is_float) {
            Some(is_exact) => format!("CASE WHEN {is_exact} THEN {expression}::{} END", self.type_name),
            None => self.cast(expression, wire),
        }
    }
}
