//! Reading and validation of the source's table and publication, from the server's catalog.

use std::collections::BTreeSet;

use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::config::SourceConfig;
use super::definition::{Attribute, Definition};
use crate::connect::ConnectError;
use crate::connect::postgres::catalog::Table;
use crate::connect::postgres::connection::{TableName, classify, quote};

/// One row for each column. One statement reads the table and its columns, so that DDL cannot come between them.
const ATTRIBUTES: &str = "
    SELECT c.relfilenode, c.relkind = 'p', c.relreplident = 'n', a.attname::text, a.attgenerated <> '',
        a.attnum, a.atttypid, a.atttypmod, CASE WHEN NOT a.atthasmissing THEN a.xmin::text::oid END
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

/// Reads the publication. The row filter `prqual` is read through `to_jsonb`, because servers before PostgreSQL 15 lack
/// that column.
const PUBLICATION: &str = "
    SELECT p.oid, p.xmin::text::oid, coalesce(r.oid, 0),
        p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate AND pg_catalog.to_jsonb(r)->>'prqual' IS NULL,
        EXISTS (
            SELECT FROM pg_catalog.pg_publication_tables t
            WHERE t.pubname = p.pubname AND t.schemaname = $3 AND t.tablename = $4
        )
    FROM pg_catalog.pg_publication p LEFT JOIN pg_catalog.pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = $2
    WHERE p.pubname = $1";

#[derive(Debug)]
pub(super) struct SourceTable {
    /// The name with its schema.
    pub(super) name: TableName,
    is_partitioned: bool,
    /// The columns that the job reads, and then any other key columns.
    pub(super) columns: Vec<String>,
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
            if is_partitioned {
                return unsupported(PARTITIONED.to_owned());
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
        let definition = Definition {
            table: table.oid,
            file,
            key: key_names,
            columns: attributes.iter().map(|row| (row.get(3), attribute(row))).collect(),
            publication: None,
        };
        Ok(SourceTable {
            name: table.name,
            is_partitioned,
            columns,
            key,
            definition,
        })
    }

    /// Checks the publication, and adds it to the definition if it exists.
    pub(super) async fn read_publication(&mut self, client: &Client, name: &str) -> Result<(), ConnectError> {
        let message = || format!("failed to use publication {} for table {}", quote(name), self.name);
        let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 4] = [
            (&name, Type::TEXT),
            (&self.definition.table, Type::OID),
            (&self.name.schema, Type::TEXT),
            (&self.name.name, Type::TEXT),
        ];
        let found = client.query_typed_opt(PUBLICATION, &parameters).await;
        let Some(row) = found.map_err(|error| classify(message(), error))? else {
            return Ok(());
        };
        let reason = match (row.get(3), row.get(4)) {
            (true, true) => {
                self.definition.publication = Some([row.get(0), row.get(1), row.get(2)]);
                return Ok(());
            }
            (_, false) => "it does not include the table",
            (false, _) => "it must publish insert, update, delete and truncate, without a row filter",
        };
        Err(ConnectError::permanent(message(), reason))
    }

    pub(super) async fn create_publication(&mut self, client: &Client, name: &str) -> Result<(), ConnectError> {
        let statement = format!("CREATE PUBLICATION {} FOR TABLE ONLY {}", quote(name), self.name);
        let created = client.batch_execute(&statement).await;
        created.map_err(|error| classify(format!("failed to run {statement}"), error))?;
        self.read_publication(client, name).await
    }

    /// A query for some columns. It omits inheriting tables, whose keys may collide.
    pub(super) fn select(&self, columns: impl IntoIterator<Item = usize>) -> String {
        let only = if self.is_partitioned { "" } else { "ONLY " };
        format!("SELECT {} FROM {only}{}", self.list(columns), self.name)
    }

    /// A condition that compares the key with the parameters `$1`, `$2` and so on.
    pub(super) fn compare_key(&self, operator: &str) -> String {
        let parameters: Vec<String> = (1..=self.key.len()).map(|number| format!("${number}")).collect();
        format!("({}) {operator} ({})", self.key_list(), parameters.join(", "))
    }

    pub(super) fn key_list(&self) -> String {
        self.list(self.key.iter().copied())
    }

    fn list(&self, columns: impl IntoIterator<Item = usize>) -> String {
        let names: Vec<String> = columns.into_iter().map(|column| quote(&self.columns[column])).collect();
        names.join(", ")
    }
}

const PARTITIONED: &str = "it is partitioned, and attaching, detaching or truncating a partition is not replicated; \
                           declare its partitions as tables";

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
    }
}
