//! Aborts the transactions that earlier attempts have left open. Each holds back all `read_committed` consumers of its partitions.

use std::collections::HashSet;

use futures_util::future::try_join_all;
use krafka::__private::kafka_metadata;
use krafka::admin::{DescribeTransactionsOptions, ListTransactionsOptions};
use krafka::error::ErrorCode;
use krafka::{Kafka, KrafkaError};

use super::transactions::{self, Name, Prepared, Transactions, with_retries};

/// For servers that cannot list transactions: how many workers are probed at once, and how many attempts back if the snapshot
/// names no transaction.
const WORKERS_AT_ONCE: usize = 8;
const ATTEMPTS_BACK: u64 = 16;

/// Aborts what earlier attempts have left. The transactions of the snapshot must be `committed` first.
///
/// Later attempts are left alone: the caller may be a worker that does not know yet that it was replaced.
pub(super) async fn earlier_attempts(kafka: &Kafka, own: &Transactions, committed: &[Prepared]) -> krafka::Result<()> {
    if own.attempt <= 1 {
        return Ok(());
    }
    let stale = async || {
        let mut open = list_open(kafka, own).await?;
        open.retain(|name| name.attempt < own.attempt);
        Ok(open)
    };
    match abort_all(kafka, own, stale).await {
        Err(error) if !error.is_retriable() => probe(kafka, own, committed).await,
        aborted => aborted,
    }
}

/// Aborts this worker's share of what an earlier run with the same job id has left in `topic`, whatever its attempt. Each worker
/// calls this before it writes, so none aborts a transaction of the present run.
pub(super) async fn earlier_runs(kafka: &Kafka, own: &Transactions, topic: &str) -> krafka::Result<()> {
    let stale = async || {
        let mut open = list_open(kafka, own).await?;
        open.retain(|name| name.worker % own.workers == own.worker);
        if open.is_empty() {
            return Ok(open);
        }
        // Another job may have the same name.
        let (admin, ids) = (kafka.admin(), open.iter().map(Name::id));
        let described = admin.describe_transactions(ids, DescribeTransactionsOptions::default());
        let described = described.await?;
        open.retain(|name| match described.get(&name.id()) {
            Some(Ok(transaction)) => transaction.partitions.iter().any(|part| part.topic == topic),
            _ => false,
        });
        Ok(open)
    };
    abort_all(kafka, own, stale).await
}

/// Aborts transactions until `stale` finds none. A coordinator ignores the request while a transaction changes its state.
async fn abort_all(
    kafka: &Kafka,
    own: &Transactions,
    stale: impl AsyncFn() -> krafka::Result<Vec<Name>>,
) -> krafka::Result<()> {
    let round = async || {
        let names = stale().await?;
        if names.is_empty() {
            return Ok(());
        }
        fence(kafka, own, &names).await?;
        Err(KrafkaError::broker(ErrorCode::ConcurrentTransactions, "still open"))
    };
    with_retries(round).await
}

/// Lists the sink's open transactions. Needs Kafka 3.0.
async fn list_open(kafka: &Kafka, own: &Transactions) -> krafka::Result<Vec<Name>> {
    // Every known broker must answer, so those that have left are forgotten first.
    kafka_metadata(kafka).force_refresh(Some(&[])).await?;
    let admin = kafka.admin().default_api_timeout(super::cluster::REQUEST_TIMEOUT);
    let mut names = Vec::new();
    for listed in admin
        .list_transactions(ListTransactionsOptions::default())
        .await?
        .into_values()
    {
        let open = listed?.into_iter().filter(|listed| listed.state == "Ongoing");
        names.extend(open.filter_map(|listed| Name::parse(&own.prefix, &listed.transactional_id)));
    }
    Ok(names)
}

/// Fences the ids that earlier attempts would have used. A worker takes its slots in order, from 0.
async fn probe(kafka: &Kafka, own: &Transactions, committed: &[Prepared]) -> krafka::Result<()> {
    let named: HashSet<&Name> = committed.iter().map(|prepared| &prepared.name).collect();
    let since = committed.iter().map(|prepared| prepared.name.attempt).min();
    let since = since.unwrap_or_else(|| own.attempt.saturating_sub(ATTEMPTS_BACK).max(1));
    let workers = committed.iter().map(|prepared| prepared.workers).max();
    let workers = workers.unwrap_or(0).max(own.workers);
    for attempt in since..own.attempt {
        for first in (0..).step_by(WORKERS_AT_ONCE) {
            let name = |worker, slot| Name {
                prefix: own.prefix.clone(),
                attempt,
                worker,
                slot,
            };
            let mut left: Vec<Name> = (first..first + WORKERS_AT_ONCE).map(|worker| name(worker, 0)).collect();
            let mut any = false;
            while !left.is_empty() {
                let (known, unknown): (Vec<_>, Vec<_>) = left.into_iter().partition(|name| named.contains(name));
                let mut used = fence(kafka, own, &unknown).await?;
                used.extend(known);
                any |= !used.is_empty();
                left = used.iter().map(|used| name(used.worker, used.slot + 1)).collect();
            }
            if !any && first + WORKERS_AT_ONCE >= workers {
                break;
            }
        }
    }
    Ok(())
}

/// Aborts transactions, and returns the names that had been used.
async fn fence(kafka: &Kafka, own: &Transactions, names: &[Name]) -> krafka::Result<Vec<Name>> {
    let fence = |name| transactions::fence(kafka, name, own.timeout);
    let were_used = try_join_all(names.iter().map(fence)).await?;
    let used = names.iter().zip(were_used).filter(|(_, was_used)| *was_used);
    Ok(used.map(|(name, _)| name.clone()).collect())
}
