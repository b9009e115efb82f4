//! The constraints of a sink's table, and the SQL that lets rows exchange unique values. PostgreSQL checks a unique
//! constraint after each row unless it is DEFERRABLE, so no order of updates can swap two values.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use super::super::connection::quote;
use super::statements::Statements;

const HAS_DELETE_ACTIONS: &str = "
    SELECT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE confrelid = $1 AND confdeltype IN ('c', 'n', 'd'))";

/// Lists the columns that can be inserted, with the fields of [`Attribute`].
const ATTRIBUTES: &str = "
    SELECT a.attname::text, pg_catalog.format_type(a.atttypid, a.atttypmod),
        CASE WHEN 'pg_catalog.uuid'::regtype IN (t.oid, t.typbasetype) THEN 'uuid' ELSE t.typcategory::text END,
        EXISTS (
            SELECT FROM pg_catalog.pg_index i
            LEFT JOIN pg_catalog.pg_depend d
                ON d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = i.indexrelid AND d.refobjid = $1
            WHERE i.indrelid = $1 AND (i.indisunique OR i.indisexclusion)
                AND (a.attnum = ANY (i.indkey) OR a.attnum = d.refobjsubid)
        ) AND NOT EXISTS (
            SELECT FROM pg_catalog.pg_constraint WHERE contype = 'f' AND conrelid = $1 AND a.attnum = ANY (conkey)
        ),
        NOT a.attnotnull
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE confrelid = $1 AND a.attnum = ANY (confkey))
    FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
    WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''";

#[derive(Debug)]
pub(super) struct Constraints {
    /// True if deleting a row changes other rows: a foreign key has ON DELETE CASCADE, SET NULL or SET DEFAULT.
    pub(super) has_delete_actions: bool,
    attributes: Vec<Attribute>,
}

#[derive(Debug)]
struct Attribute {
    /// The quoted name.
    name: String,
    type_name: String,
    /// `uuid`, or the type's `typcategory`.
    category: String,
    /// True if the column is part of a unique or exclusion constraint, and of no foreign key.
    needs_placeholder: bool,
    /// True if the column is nullable, and no foreign key refers to it.
    may_be_null: bool,
}

impl Constraints {
    pub(super) async fn read(client: &Client, table_oid: u32) -> Result<Constraints, Error> {
        let actions = client
            .query_typed_one(HAS_DELETE_ACTIONS, &[(&table_oid, Type::OID)])
            .await?;
        let attributes = client.query_typed(ATTRIBUTES, &[(&table_oid, Type::OID)]).await?;
        let attributes = attributes.iter().map(|row| Attribute {
            name: quote(row.get(0)),
            type_name: row.get(1),
            category: row.get(2),
            needs_placeholder: row.get(3),
            may_be_null: row.get(4),
        });
        Ok(Constraints {
            has_delete_actions: actions.get(0),
            attributes: attributes.collect(),
        })
    }

    /// Returns an UPDATE that releases the unique values which the rows of `staged` are going to change. It replaces
    /// them by placeholders that no other row has or gets.
    pub(super) fn release_values(&self, statements: &Statements, staged: &str) -> Option<String> {
        let table = &statements.table;
        let assignment = |attribute: &Attribute| {
            let (name, type_name) = (&attribute.name, &attribute.type_name);
            let column = statements.columns.iter().find(|column| column.name == *name);
            let value = &column
                .filter(|column| attribute.needs_placeholder && !column.is_key)?
                .value;
            let random = "pg_catalog.md5(pg_catalog.random()::text)";
            let highest = format!("GREATEST((SELECT max({name}) FROM {table}), (SELECT max({value}) FROM {staged}))");
            let placeholder = match &*attribute.category {
                // The old text remains, so that the placeholder is likely to pass a CHECK. The cast truncates it.
                "S" => format!("(pg_catalog.left({random}, 12) || target.{name})::{type_name}"),
                "uuid" => format!("{random}::pg_catalog.uuid"),
                "N" => format!("{highest} + staged.n + 1"),
                "D" => format!("{highest} + (staged.n + 1) * interval '1 day'"),
                _ if attribute.may_be_null => "NULL".to_owned(),
                _ => return None,
            };
            let is_unchanged = format!("target.{name}::text = ({value})::text");
            Some(format!(
                "{name} = CASE WHEN {is_unchanged} THEN target.{name} ELSE {placeholder} END"
            ))
        };
        let assignments: Vec<String> = self.attributes.iter().filter_map(assignment).collect();
        let (list, same_key) = (assignments.join(", "), statements.same_key());
        (!list.is_empty()).then(|| format!("UPDATE {table} AS target SET {list} FROM {staged} WHERE {same_key}"))
    }

    /// Returns a statement that deletes the rows with the keys of `staged`, and inserts them again with their new
    /// values. Columns that the sink does not write keep theirs. Foreign keys are checked only at its end.
    pub(super) fn reinsert(&self, statements: &Statements, staged: &str) -> Option<String> {
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for Attribute { name, .. } in &self.attributes {
            let column = statements.columns.iter().find(|column| column.name == *name);
            let value = column.map_or_else(|| format!("target.{name}"), |column| column.value.clone());
            names.push(&**name);
            values.push(format!("{value} AS {name}"));
        }
        // The count completes the DELETE before the first row is inserted.
        let statement = format!(
            "WITH deleted AS ({} RETURNING {}) INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE
             SELECT * FROM deleted WHERE (SELECT count(*) FROM deleted) > 0",
            statements.delete(staged),
            values.join(", "),
            statements.table,
            names.join(", "),
        );
        (!self.has_delete_actions).then_some(statement)
    }
}
