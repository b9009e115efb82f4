//! Reading, validation and creation of the source's publication.

use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use super::config::Replication;
use super::table::SourceTable;
use crate::connect::ConnectError;
use crate::connect::postgres::connection::{classify, quote};

/// Reads publication `$1` for table `$2`, whose partitions are `$3`. Row filters (`prqual`), column lists (`attnames`)
/// and schemas are read indirectly, because servers before PostgreSQL 15 lack them.
const PUBLICATION: &str = "
    WITH RECURSIVE ancestors(oid, version) AS (
        SELECT $2, 0::oid
        UNION ALL
        SELECT i.inhparent, i.xmin::text::oid
        FROM ancestors a JOIN pg_catalog.pg_class c ON c.oid = a.oid AND c.relispartition
        JOIN pg_catalog.pg_inherits i ON i.inhrelid = c.oid
    ), schemas AS (
        SELECT refobjid AS oid, xmin::text::oid AS version FROM pg_catalog.pg_depend
        WHERE classid = 'pg_catalog.pg_class'::regclass AND objid IN (SELECT oid FROM ancestors)
            AND refclassid = 'pg_catalog.pg_namespace'::regclass
    ), entries AS (
        SELECT d.xmin::text::oid AS version
        FROM pg_catalog.pg_publication p
        JOIN pg_catalog.pg_depend d ON d.refclassid = p.tableoid AND d.refobjid = p.oid
        JOIN pg_catalog.pg_depend target ON target.classid = d.classid AND target.objid = d.objid
        WHERE p.pubname = $1 AND target.refobjid IN (SELECT oid FROM ancestors UNION ALL SELECT oid FROM schemas)
    ), published AS (
        SELECT c.oid, pg_catalog.to_jsonb(t) AS entry
        FROM pg_catalog.pg_publication_tables t
        JOIN pg_catalog.pg_namespace n ON n.nspname = t.schemaname
        JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename
        WHERE t.pubname = $1 AND (c.oid = $2 OR c.oid = ANY ($3))
    )
    SELECT p.oid, p.xmin::text::oid, coalesce(r.oid, 0),
        ARRAY(
            SELECT version FROM ancestors UNION ALL SELECT version FROM schemas UNION ALL SELECT version FROM entries
            ORDER BY 1
        ),
        EXISTS (SELECT FROM published WHERE oid = $2)
            OR $5 AND NOT p.pubviaroot AND (p.puballtables OR EXISTS (SELECT FROM entries)),
        p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate AND NOT EXISTS (
            SELECT FROM published
            WHERE entry->>'rowfilter' IS NOT NULL
                OR pg_catalog.jsonb_typeof(entry->'attnames') = 'array' AND NOT entry->'attnames' ?& $4
        )
    FROM pg_catalog.pg_publication p LEFT JOIN pg_catalog.pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = $2
    WHERE p.pubname = $1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Publication {
    Missing,
    LacksTable,
    /// It omits some of the table's changes.
    Filtered,
    Ready,
}

impl SourceTable {
    /// Checks the publication, and adds it to the definition if it is ready.
    pub(super) async fn read_publication(&mut self, client: &Client, name: &str) -> Result<Publication, ConnectError> {
        let partitions: Vec<u32> = self.definition.partitions.keys().copied().collect();
        let parameters: [(&(dyn ToSql + Sync), Type); 5] = [
            (&name, Type::TEXT),
            (&self.definition.table, Type::OID),
            (&partitions, Type::OID_ARRAY),
            (&self.columns, Type::TEXT_ARRAY),
            (&self.is_partitioned, Type::BOOL),
        ];
        let found = client.query_typed_opt(PUBLICATION, &parameters).await;
        let Some(row) = found.map_err(|error| classify(self.publication_context(name), error))? else {
            return Ok(Publication::Missing);
        };
        Ok(match (row.get(4), row.get(5)) {
            (false, _) => Publication::LacksTable,
            (true, false) => Publication::Filtered,
            (true, true) => {
                let entry: u32 = row.get(2);
                self.definition.publication = Some([row.get(0), row.get(1), entry]);
                self.definition.membership = (entry == 0).then(|| row.get(3));
                Publication::Ready
            }
        })
    }

    /// Creates the publication if it is missing. A reload also adds the table to a publication with the slot's name,
    /// which the job has created for an earlier table. Others may have subscribers that do not expect the table.
    pub(super) async fn publish(
        &mut self,
        client: &Client,
        replication: &Replication,
        is_reload: bool,
    ) -> Result<(), ConnectError> {
        let name = &replication.publication;
        let add = format!("ALTER PUBLICATION {} ADD TABLE ONLY {}", quote(name), self.name);
        let statement = match self.read_publication(client, name).await? {
            Publication::Missing => Some(format!(
                "CREATE PUBLICATION {} FOR TABLE ONLY {}",
                quote(name),
                self.name
            )),
            Publication::LacksTable if is_reload && *name == replication.slot => Some(add.clone()),
            _ => None,
        };
        if let Some(statement) = statement {
            let done = client.batch_execute(&statement).await;
            done.map_err(|error| classify(format!("failed to run {statement}"), error))?;
        }
        let reason = match self.read_publication(client, name).await? {
            Publication::Ready => return Ok(()),
            Publication::Missing | Publication::LacksTable => format!("it does not include the table; run {add}"),
            Publication::Filtered => {
                "it must publish insert, update, delete and truncate, with all columns that the job reads, and without \
                 a row filter"
                    .to_owned()
            }
        };
        Err(ConnectError::permanent(self.publication_context(name), reason))
    }

    fn publication_context(&self, name: &str) -> String {
        format!("failed to use publication {} for table {}", quote(name), self.name)
    }
}
