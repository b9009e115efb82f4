//! The job's replication slot: its ownership, and whether a position can be resumed from it.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};

use super::config::Replication;
use super::halt::Halt;
use super::position::{Lsn, Position, SlotClaim};
use super::session::Session;
use crate::connect::ConnectError;
use crate::connect::postgres::connection::classify;

/// `failover` is read through `to_jsonb`, because servers before PostgreSQL 17 lack that column.
const SLOT: &str = "
    SELECT confirmed_flush_lsn::text, wal_status IS NOT DISTINCT FROM 'lost',
        (plugin::text, database) IS NOT DISTINCT FROM ('pgoutput', pg_catalog.current_database()),
        pg_catalog.to_jsonb(s)->>'failover' IS NOT DISTINCT FROM 'false',
        slot_type = 'logical' AND confirmed_flush_lsn IS NULL
    FROM pg_catalog.pg_replication_slots s WHERE slot_name = $1";

/// The reason that is reported while the creation of a slot has not finished.
pub(super) const CREATION_WAITS: &str = "waiting for the server's open transactions to finish";

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) confirmed: Lsn,
    is_invalidated: bool,
    /// True for a `pgoutput` slot of this database.
    is_compatible: bool,
    /// True if the server has failover slots, and this is not one.
    pub(super) lacks_failover: bool,
}

impl Slot {
    /// Fails with a retriable error while the slot is being created. The server lists such a slot, but drops it if it
    /// notices that the creator, such as a killed worker, has gone.
    pub(super) async fn read(client: &Client, name: &str) -> Result<Option<Slot>, ConnectError> {
        let found = client.query_typed_opt(SLOT, &[(&name, Type::TEXT)]).await;
        let found = found.map_err(|error| classify(format!("failed to look up replication slot {name}"), error))?;
        let is_being_created = found.as_ref().is_some_and(|row| row.get(4));
        if is_being_created {
            return Err(ConnectError::retriable(
                format!("another connection is creating replication slot {name}"),
                CREATION_WAITS,
            ));
        }
        Ok(found.map(|row| Slot {
            confirmed: lsn_in(&row),
            is_invalidated: row.get(1),
            is_compatible: row.get(2),
            lacks_failover: row.get(3),
        }))
    }

    /// Prepares the slot for the load that leads to `new`. Returns true if the job keeps its slot, and false if the
    /// name is free. Fails if the slot exists, but the job's `previous` position does not own it.
    pub(super) async fn claim(
        client: &Client,
        replication: &Replication,
        previous: Option<&Position>,
        new: &Position,
    ) -> Result<bool, ConnectError> {
        let name = &replication.slot;
        let Some(slot) = Slot::read(client, name).await? else {
            return Ok(false);
        };
        let drop = format!("SELECT pg_drop_replication_slot('{name}')");
        if !previous.is_some_and(|previous| slot.is_owned(replication, previous, new)) {
            return Err(ConnectError::permanent_msg(format!(
                "replication slot {name} exists already, but this job has no state for it; choose another `slot`, or, \
                 if no job needs it, run {drop}"
            )));
        }
        if slot.is_invalidated {
            let dropped = client.batch_execute(&drop).await;
            dropped.map_err(|error| classify(format!("failed to drop the invalidated slot {name}"), error))?;
        }
        Ok(!slot.is_invalidated)
    }

    /// Copies a temporary slot to a permanent one.
    pub(super) async fn copy(client: &Client, from: &str, to: &str) -> Result<(), ConnectError> {
        let copy = format!("SELECT pg_catalog.pg_copy_logical_replication_slot('{from}', '{to}', false)");
        let copied = client.batch_execute(&copy).await;
        copied.map_err(|error| classify(format!("failed to create replication slot {to}"), error))
    }

    fn is_owned(&self, replication: &Replication, previous: &Position, new: &Position) -> bool {
        let system = |position: &Position| position.server.map(|server| server.system);
        let publication = |position: &Position| position.definition.publication.map(|[oid, ..]| oid);
        self.is_compatible
            && match &previous.slot {
                SlotClaim::Owned(name) => *name == replication.slot && system(previous) == system(new),
                SlotClaim::Lost => false,
                // The slot has the name of the job's publication, or else the position could be resumed from it.
                SlotClaim::Unrecorded => {
                    let is_named_alike = replication.publication == replication.slot;
                    is_named_alike && publication(previous) == publication(new) || self.confirmed <= previous.lsn
                }
            }
    }
}

impl Session<'_> {
    /// Fails unless the slot has all changes from the position on. The server would silently skip the missing ones.
    pub(super) async fn check_slot(&mut self, name: &str) -> Result<Slot, Halt> {
        let lsn = self.position.lsn;
        let reason = match Slot::read(&self.client, name).await? {
            None => {
                // Another job may take the name before the reload.
                if let Some(position) = &mut self.output.position {
                    position.slot = SlotClaim::Lost;
                }
                "the slot does not exist: it was dropped, or lost in a failover or restore".to_owned()
            }
            Some(slot) if !slot.is_compatible => "the slot belongs to another database or plugin".to_owned(),
            Some(slot) if slot.is_invalidated => {
                "the server invalidated the slot, for example because its WAL exceeded max_slot_wal_keep_size"
                    .to_owned()
            }
            Some(slot) if slot.confirmed > lsn => format!(
                "the slot has advanced to {}, so the changes in between are gone",
                slot.confirmed
            ),
            Some(_) if flushed_lsn(&self.client).await? < lsn => {
                "the server's WAL ends before that position, so the database was restored".to_owned()
            }
            Some(slot) => {
                self.position.slot = SlotClaim::Owned(name.to_owned());
                return Ok(slot);
            }
        };
        Err(Halt::Diverged(format!(
            "cannot resume replication slot {name} at {lsn}: {reason}"
        )))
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

fn lsn_in(row: &Row) -> Lsn {
    row.get::<_, Option<&str>>(0).and_then(Lsn::parse).unwrap_or_default()
}
