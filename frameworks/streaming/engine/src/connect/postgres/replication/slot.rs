//! The state of a replication slot, and whether a position can be resumed from it.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};

use super::position::Lsn;
use crate::connect::ConnectError;
use crate::connect::postgres::connection::classify;

const SLOT: &str = "
    SELECT confirmed_flush_lsn::text, wal_status IS NOT DISTINCT FROM 'lost',
        (plugin::text, database) IS NOT DISTINCT FROM ('pgoutput', pg_catalog.current_database())
    FROM pg_catalog.pg_replication_slots WHERE slot_name = $1";

#[derive(Debug)]
pub(super) struct Slot {
    confirmed: Lsn,
    is_invalidated: bool,
    /// True for a `pgoutput` slot of this database.
    is_compatible: bool,
}

impl Slot {
    pub(super) async fn read(client: &Client, name: &str) -> Result<Option<Slot>, ConnectError> {
        let found = client.query_typed_opt(SLOT, &[(&name, Type::TEXT)]).await;
        let found = found.map_err(|error| classify(format!("failed to look up replication slot {name}"), error))?;
        Ok(found.map(|row| Slot {
            confirmed: lsn_in(&row),
            is_invalidated: row.get(1),
            is_compatible: row.get(2),
        }))
    }

    /// Fails unless the slot has all changes from `lsn` on. The server would silently skip the missing ones.
    pub(super) async fn check(client: &Client, name: &str, lsn: Lsn) -> Result<(), ConnectError> {
        let reason = match Slot::read(client, name).await? {
            None => "the slot does not exist: it was dropped, or lost in a failover or restore".to_owned(),
            Some(slot) if !slot.is_compatible => "the slot belongs to another database or plugin".to_owned(),
            Some(slot) if slot.is_invalidated => {
                "the server invalidated the slot, because its WAL exceeded max_slot_wal_keep_size".to_owned()
            }
            Some(slot) if slot.confirmed > lsn => format!(
                "the slot has advanced to {}, so the changes in between are gone; only the newest snapshot of a job \
                 can be resumed",
                slot.confirmed
            ),
            Some(_) if flushed_lsn(client).await? < lsn => {
                "the server's WAL ends before that position, so the database was restored".to_owned()
            }
            Some(_) => return Ok(()),
        };
        Err(ConnectError::permanent(
            format!("cannot resume replication slot {name} at {lsn}"),
            format!("{reason}; {}", reload_hint(name)),
        ))
    }
}

/// The end of the WAL that is on disk.
pub(super) async fn flushed_lsn(client: &Client) -> Result<Lsn, ConnectError> {
    let query = "SELECT pg_catalog.pg_current_wal_flush_lsn()::text";
    let row = client.query_typed_one(query, &[]).await;
    Ok(lsn_in(
        &row.map_err(|error| classify("failed to read the WAL position", error))?,
    ))
}

/// The recovery hint for a job whose rows have diverged from the table.
pub(super) fn reload_hint(slot: &str) -> String {
    format!("to load the table again, drop slot {slot} if it exists, and start the job without its state")
}

fn lsn_in(row: &Row) -> Lsn {
    row.get::<_, Option<&str>>(0).and_then(Lsn::parse).unwrap_or_default()
}
