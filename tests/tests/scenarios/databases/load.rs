//! A steady write load on the members of a database, which records acknowledgements and stopped members.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_tests::until;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use super::clients::Database;

/// The interval between writes through each member.
const INTERVAL: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The load stops by itself after this many writes through each member.
const WRITES_MAX: u64 = 10_000;

#[derive(Default)]
struct Record {
    acknowledged: BTreeSet<u64>,
    last_acknowledgement: Option<Instant>,
    /// The longest time without an acknowledgement in this phase.
    gap_max: Duration,
    /// The largest number of members that refused connections at once in this phase.
    down_max: usize,
}

/// The load ends when this is dropped.
pub(super) struct Load {
    database: Database,
    members: Vec<String>,
    record: Arc<Mutex<Record>>,
    _tasks: JoinSet<()>,
}

impl Load {
    /// Starts writing. The addresses are never updated, so a member that changes its address fails the test.
    pub(super) fn start(database: Database, members: Vec<String>) -> Self {
        let (record, mut tasks) = (Arc::<Mutex<Record>>::default(), JoinSet::new());
        for (index, address) in (0..).zip(&members) {
            tasks.spawn(write(database, address.clone(), index * WRITES_MAX, record.clone()));
        }
        tasks.spawn(count_stopped(members.clone(), record.clone()));
        Self {
            database,
            members,
            record,
            _tasks: tasks,
        }
    }

    /// Waits for more acknowledged writes.
    pub(super) async fn progress(&self) -> anyhow::Result<()> {
        let count = || lock(&self.record).acknowledged.len();
        let wanted = count() + 30;
        until("acknowledged writes", async || Ok(count() >= wanted)).await
    }

    /// Ends a phase: checks that every member has every acknowledged write, and that at most `down_max` were down at once.
    pub(super) async fn verify(&self, phase: &str, down_max: usize) -> anyhow::Result<()> {
        self.progress().await.context(phase.to_owned())?;
        let acknowledged = lock(&self.record).acknowledged.clone();
        for address in &self.members {
            let mut keys = Ok(BTreeSet::new());
            let listed = async || {
                keys = self.database.keys(address).await;
                Ok(keys.is_ok())
            };
            let waited = until("the keys of a member", listed).await;
            let keys = keys.with_context(|| format!("{phase}: list the keys of {address}"))?;
            waited?;
            let lost: Vec<_> = acknowledged.difference(&keys).collect();
            ensure!(lost.is_empty(), "{phase}: {address} lost the writes {lost:?}");
        }
        let mut record = lock(&self.record);
        let (gap, down) = (
            std::mem::take(&mut record.gap_max),
            std::mem::take(&mut record.down_max),
        );
        let (database, writes) = (self.database, acknowledged.len());
        println!("{database:?}, {phase}: {writes} writes kept, longest gap {gap:.1?}, {down} down at once");
        ensure!(down <= down_max, "{phase}: {down} members were down at once");
        Ok(())
    }
}

async fn write(database: Database, address: String, first_key: u64, record: Arc<Mutex<Record>>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for key in first_key..first_key + WRITES_MAX {
        ticks.tick().await;
        if let Ok(Ok(())) = timeout(WRITE_TIMEOUT, database.put(&address, key)).await {
            let mut record = lock(&record);
            record.acknowledged.insert(key);
            if let Some(previous) = record.last_acknowledgement.replace(Instant::now()) {
                record.gap_max = record.gap_max.max(previous.elapsed());
            }
        }
    }
}

async fn count_stopped(members: Vec<String>, record: Arc<Mutex<Record>>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..WRITES_MAX {
        ticks.tick().await;
        let connections = members
            .iter()
            .map(|member| timeout(WRITE_TIMEOUT, TcpStream::connect(member)));
        let results = futures_util::future::join_all(connections).await;
        let down = results.iter().filter(|result| matches!(result, Ok(Err(_)))).count();
        let mut record = lock(&record);
        record.down_max = record.down_max.max(down);
    }
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().expect("no holder of the lock panics")
}
