//! Reading and validation of the source's table and its partitions, from the server's catalog.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::config::SourceConfig;
use super::definition::{Attribute, Definition, Partition};
use crate::connect::ConnectError;
use crate::connect::postgres::catalog::{Table, TableColumn};
use crate::connect::postgres::connection::{TableName, classify, quote};

/// One row for each column. One statement reads the table and its columns, so that DDL cannot come between them.
const ATTRIBUTES: &str = "
    SELECT c.relfilenode, c.relkind = 'p', c.relreplident = 'n', a.attname::text, a.attgenerated <> '',
        a.attnum, a.atttypid, a.atttypmod, a.xmin::text::oid, c.reltoastrelid, c.relpersistence <> 'p'
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
    WHERE c.oid = $1";

/// The columns of the replica identity index, or else of the primary key.
const KEY: &str = "
    SELECT a.attname::text, i.indimmediate
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_index i
        ON i.indrelid = c.oid AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END
    CROSS JOIN pg_catalog.generate_series(0, i.indnkeyatts - 1) AS ordinal
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[ordinal]
    WHERE c.oid = $1
    ORDER BY ordinal";

/// The partitions at all levels. The last column checks that the replica identity includes the key columns `$2`.
const PARTITIONS: &str = "
    WITH RECURSIVE tree(oid, version) AS (
        SELECT inhrelid, xmin::text::oid FROM pg_catalog.pg_inherits WHERE inhparent = $1
        UNION ALL
        SELECT i.inhrelid, i.xmin::text::oid FROM tree JOIN pg_catalog.pg_inherits i ON i.inhparent = tree.oid
    )
    SELECT c.oid, c.relfilenode, tree.version, c.oid::regclass::text, c.relkind = 'p' OR c.relpersistence = 'p',
        c.relkind = 'p' OR c.relreplident = 'f' OR EXISTS (
            SELECT FROM pg_catalog.pg_index i
            WHERE i.indrelid = c.oid
                AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'd' THEN i.indisprimary END
                AND $2 <@ ARRAY(
                    SELECT attname::text FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum = ANY (i.indkey)
                )
        )
    FROM pg_catalog.pg_class c JOIN tree USING (oid)";

/// Counts the enum labels and composite fields that type `$1` contains at any depth, by their `xmin`.
const TYPE_PARTS: &str = "
    WITH RECURSIVE types(oid) AS (
        SELECT $1
        UNION
        SELECT inner_type FROM types JOIN pg_catalog.pg_type t USING (oid), LATERAL (
            VALUES (t.typbasetype), (t.typelem)
            UNION ALL SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = t.typrelid
            UNION ALL SELECT rngsubtype FROM pg_catalog.pg_range WHERE t.oid IN (rngtypid, rngmultitypid)
        ) AS parts(inner_type)
    )
    SELECT version::text::oid, count(*)::oid FROM types JOIN pg_catalog.pg_type t USING (oid), LATERAL (
        SELECT xmin FROM pg_catalog.pg_enum WHERE enumtypid = t.oid
        UNION ALL SELECT xmin FROM pg_catalog.pg_class WHERE oid = t.typrelid
        UNION ALL SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = t.typrelid
    ) AS parts(version)
    GROUP BY 1";

#[derive(Debug)]
pub(super) struct SourceTable {
    /// The name with its schema.
    pub(super) name: TableName,
    pub(super) is_partitioned: bool,
    /// The columns that the job reads, and then any other key columns.
    pub(super) columns: Vec<String>,
    /// The types of `columns`.
    pub(super) types: Vec<TableColumn>,
    /// The key, as indices into `columns`.
    pub(super) key: Vec<usize>,
    pub(super) definition: Definition,
}

impl SourceTable {
    /// Reads and checks the table. Its definition lacks the publication until [`SourceTable::read_publication`].
    pub(super) async fn read(client: &Client, config: &SourceConfig) -> Result<SourceTable, ConnectError> {
        let failed = |error| classify(config.error_context(), error);
        let unsupported = |reason: String| Err(ConnectError::permanent(config.error_context(), reason));
        let table = Table::read(client, &config.database, &config.table).await?;
        let resolve = |name: &String| table.column(name).map(|column| column.name.clone());
        let columns = config.fields().map(|field| resolve(field.name()));
        let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
        let declared_key = config.key.iter().map(resolve).collect::<Result<BTreeSet<_>, _>>()?;

        let index = client
            .query_typed(KEY, &[(&table.oid, Type::OID)])
            .await
            .map_err(failed)?;
        let key_names: Vec<String> = index.iter().map(|row| row.get(0)).collect();
        let key = key_names.iter().map(|name| index_or_push(&mut columns, name)).collect();
        let attributes = client.query_typed(ATTRIBUTES, &[(&table.oid, Type::OID)]).await;
        let mut attributes = attributes.map_err(failed)?;
        attributes.retain(|row| columns.contains(&row.get(3)));
        let (Some(class), Some(index)) = (attributes.first(), index.first()) else {
            return unsupported("it has no primary key".to_owned());
        };
        let (file, is_partitioned, lacks_identity): (u32, bool, bool) = (class.get(0), class.get(1), class.get(2));
        if config.replication.is_some() {
            if class.get(10) && !is_partitioned {
                return unsupported("it is UNLOGGED, so its changes are not replicated".to_owned());
            } else if lacks_identity {
                return unsupported("it has REPLICA IDENTITY NOTHING; set it to DEFAULT or FULL".to_owned());
            } else if !index.get::<_, bool>(1) {
                return unsupported("its primary key is DEFERRABLE, so two rows can have the same key".to_owned());
            } else if declared_key != key_names.iter().cloned().collect() {
                return unsupported(format!("declare its key as PRIMARY KEY ({})", key_names.join(", ")));
            } else if let Some(generated) = attributes.iter().find(|row| row.get(4)) {
                let name: &str = generated.get(3);
                return unsupported(format!("column {name} is generated, so its changes are not replicated"));
            }
        }
        let mut definition = Definition {
            table: table.oid,
            file,
            toast: class.get(9),
            key: key_names,
            columns: attributes.iter().map(|row| (row.get(3), attribute(row))).collect(),
            partitions: BTreeMap::new(),
            publication: None,
            membership: None,
        };
        if is_partitioned && config.replication.is_some() {
            definition.partitions = read_partitions(client, config, &definition).await?;
        }
        let is_user_defined = |attribute: &&mut Attribute| Type::from_oid(attribute.type_oid).is_none();
        for attribute in definition.columns.values_mut().filter(is_user_defined) {
            let parts = client
                .query_typed(TYPE_PARTS, &[(&attribute.type_oid, Type::OID)])
                .await;
            attribute.type_parts = parts
                .map_err(failed)?
                .iter()
                .map(|row| (row.get(0), row.get(1)))
                .collect();
        }
        let types = columns.iter().map(|name| table.column(name).cloned());
        Ok(SourceTable {
            types: types.collect::<Result<_, _>>()?,
            name: table.name,
            is_partitioned,
            columns,
            key,
            definition,
        })
    }

    /// A query for some columns. It omits inheriting tables, whose keys may collide.
    pub(super) fn select(&self, columns: impl IntoIterator<Item = usize>) -> String {
        let only = if self.is_partitioned { "" } else { "ONLY " };
        format!("SELECT {} FROM {only}{}", self.list(columns), self.name)
    }

    /// A condition that compares the key with the one that has these texts.
    pub(super) fn compare_key<'a>(&self, operator: &str, key: impl Iterator<Item = &'a [u8]>) -> String {
        let literal = |(column, text): (&usize, &[u8])| self.types[*column].literal(text);
        let literals: Vec<String> = self.key.iter().zip(key).map(literal).collect();
        let operands: Vec<String> = self.key.iter().map(|column| self.types[*column].operand()).collect();
        format!("({}) {operator} ({})", operands.join(", "), literals.join(", "))
    }

    pub(super) fn key_list(&self) -> String {
        self.list(self.key.iter().copied())
    }

    fn list(&self, columns: impl IntoIterator<Item = usize>) -> String {
        let names: Vec<String> = columns.into_iter().map(|column| quote(&self.columns[column])).collect();
        names.join(", ")
    }
}

async fn read_partitions(
    client: &Client,
    config: &SourceConfig,
    definition: &Definition,
) -> Result<BTreeMap<u32, Partition>, ConnectError> {
    let (table, key) = (&definition.table, &definition.key);
    let rows = client
        .query_typed(PARTITIONS, &[(table, Type::OID), (key, Type::TEXT_ARRAY)])
        .await;
    let partition = |row: &tokio_postgres::Row| {
        let problem = match (row.get(4), row.get(5)) {
            (true, true) => {
                return Ok((
                    row.get(0),
                    Partition {
                        file: row.get(1),
                        xmin: row.get(2),
                    },
                ));
            }
            (false, _) => "is UNLOGGED, so its changes are not replicated",
            (_, false) => "has a replica identity without the key; set it to DEFAULT or FULL",
        };
        let reason = format!("its partition {} {problem}", row.get::<_, &str>(3));
        Err(ConnectError::permanent(config.error_context(), reason))
    };
    let rows = rows.map_err(|error| classify(config.error_context(), error))?;
    rows.iter().map(partition).collect()
}

fn index_or_push(columns: &mut Vec<String>, name: &str) -> usize {
    columns.iter().position(|column| column == name).unwrap_or_else(|| {
        columns.push(name.to_owned());
        columns.len() - 1
    })
}

fn attribute(row: &tokio_postgres::Row) -> Attribute {
    Attribute {
        number: row.get(5),
        type_oid: row.get(6),
        modifier: row.get(7),
        xmin: row.get(8),
        type_parts: BTreeMap::new(),
    }
}
