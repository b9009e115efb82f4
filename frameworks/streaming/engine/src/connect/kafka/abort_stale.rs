//! Aborts the Kafka transactions that earlier attempts of a job left open. An *attempt* is one run of the job's
//! workers, and each restart begins a new one. An open transaction would block all `read_committed` consumers of its
//! partitions.

use std::collections::HashSet;

use futures_util::future::try_join_all;
use krafka::__private::kafka_metadata;
use krafka::admin::{DescribeTransactionsOptions, ListTransactionsOptions};
use krafka::error::ErrorCode;
use krafka::{Kafka, KrafkaError};

use super::transactions::{self, PreparedTransaction, TransactionConfig, TransactionalId, with_retries};

/// Brokers before Kafka 3.0 cannot list transactions, so `probe` tries the transactional ids that earlier attempts
/// would have used. It tries the ids of this many workers at once.
const PROBE_BATCH_SIZE: usize = 8;
/// The number of earlier attempts whose ids are tried if the restored snapshot lists no transaction.
const PROBED_ATTEMPTS_MAX: u64 = 16;
/// The maximum number of probes of one attempt. One is too few, because a probe can be interrupted. But trying an id
/// creates it, so each probe takes the unused ids of the previous one for used, and goes further.
const PROBES_MAX: u8 = 3;

/// Aborts the open transactions of earlier attempts. `committed` has the transactions of the restored snapshot, which
/// the caller must have committed already.
///
/// Transactions of later attempts are not touched, because the caller may be a zombie worker that has been replaced.
pub(super) async fn abort_earlier_attempts(
    kafka: &Kafka,
    config: &TransactionConfig,
    committed: &[PreparedTransaction],
) -> krafka::Result<()> {
    if config.attempt <= 1 {
        return Ok(());
    }
    let list_stale = async || {
        let mut open = list_open(kafka, config).await?;
        open.retain(|name| name.attempt < config.attempt);
        Ok(open)
    };
    match abort_all(kafka, config, list_stale).await {
        Err(error) if !error.is_retriable() => probe(kafka, config, committed).await,
        aborted => aborted,
    }
}

/// Aborts this worker's share of the transactions that an earlier submission with the same job id left open in `topic`.
/// Each worker calls this before it writes, so no worker aborts a transaction of the current submission.
pub(super) async fn abort_earlier_submissions(
    kafka: &Kafka,
    config: &TransactionConfig,
    topic: &str,
) -> krafka::Result<()> {
    let list_stale = async || {
        let mut open = list_open(kafka, config).await?;
        open.retain(|name| name.worker % config.workers == config.worker);
        if open.is_empty() {
            return Ok(open);
        }
        // An unrelated job may have the same id, so abort only the transactions that write to this topic.
        let (admin, ids) = (kafka.admin(), open.iter().map(TransactionalId::id));
        let described = admin.describe_transactions(ids, DescribeTransactionsOptions::default());
        let described = described.await?;
        open.retain(|name| match described.get(&name.id()) {
            Some(Ok(transaction)) => transaction.partitions.iter().any(|part| part.topic == topic),
            _ => false,
        });
        Ok(open)
    };
    abort_all(kafka, config, list_stale).await
}

/// Aborts transactions until `list_stale` finds none. Retries are needed, because Kafka's transaction coordinator
/// ignores an abort request while the transaction is changing state.
async fn abort_all(
    kafka: &Kafka,
    config: &TransactionConfig,
    list_stale: impl AsyncFn() -> krafka::Result<Vec<TransactionalId>>,
) -> krafka::Result<()> {
    let abort_round = async || {
        let names = list_stale().await?;
        if names.is_empty() {
            return Ok(());
        }
        fence(kafka, config, &names).await?;
        Err(KrafkaError::broker(
            ErrorCode::ConcurrentTransactions,
            "transactions of an earlier attempt are still open",
        ))
    };
    with_retries(abort_round).await
}

/// Lists the sink's open transactions. Needs Kafka 3.0.
async fn list_open(kafka: &Kafka, config: &TransactionConfig) -> krafka::Result<Vec<TransactionalId>> {
    // Every known broker must respond, so first drop those that have left the cluster.
    kafka_metadata(kafka).force_refresh(Some(&[])).await?;
    let admin = kafka.admin().default_api_timeout(super::cluster::REQUEST_TIMEOUT);
    let mut names = Vec::new();
    for listed in admin
        .list_transactions(ListTransactionsOptions::default())
        .await?
        .into_values()
    {
        let open = listed?.into_iter().filter(|listed| listed.state == "Ongoing");
        names.extend(open.filter_map(|listed| TransactionalId::parse(&config.prefix, &listed.transactional_id)));
    }
    Ok(names)
}

/// Fences the transactional ids that earlier attempts would have used. A worker numbers its producers (slots) from 0,
/// so probing a worker stops at its first unused slot.
async fn probe(kafka: &Kafka, config: &TransactionConfig, committed: &[PreparedTransaction]) -> krafka::Result<()> {
    let committed_ids: HashSet<&TransactionalId> = committed.iter().map(|prepared| &prepared.name).collect();
    let first_attempt = committed.iter().map(|prepared| prepared.name.attempt).min();
    let first_attempt = first_attempt.unwrap_or_else(|| config.attempt.saturating_sub(PROBED_ATTEMPTS_MAX).max(1));
    let workers = committed.iter().map(|prepared| prepared.workers).max();
    let workers = workers.unwrap_or(0).max(config.workers);
    for attempt in first_attempt..config.attempt {
        // The count of a recent attempt may come from failed retries, or from an earlier job with the same id.
        let is_recent = config.attempt - attempt <= PROBES_MAX.into();
        if count_probe(kafka, config, attempt).await? >= PROBES_MAX.into() && !is_recent {
            continue;
        }
        for first in (0..).step_by(PROBE_BATCH_SIZE) {
            let name = |worker, slot| config.id(attempt, worker, slot);
            let mut pending: Vec<TransactionalId> = (first..first + PROBE_BATCH_SIZE)
                .map(|worker| name(worker, 0))
                .collect();
            let mut any_used = false;
            while !pending.is_empty() {
                let (known, unknown): (Vec<_>, Vec<_>) =
                    pending.into_iter().partition(|name| committed_ids.contains(name));
                let mut used = fence(kafka, config, &unknown).await?;
                used.extend(known);
                any_used |= !used.is_empty();
                pending = used.iter().map(|used| name(used.worker, used.slot + 1)).collect();
            }
            if !any_used && first + PROBE_BATCH_SIZE >= workers {
                break;
            }
        }
    }
    Ok(())
}

/// Counts a probe of an attempt, and returns the number of earlier ones. The counter is the producer epoch of an id that
/// no worker writes with.
async fn count_probe(kafka: &Kafka, config: &TransactionConfig, attempt: u64) -> krafka::Result<i16> {
    let counter = format!("{}.{attempt}.probes", config.prefix);
    let epoch = transactions::bump_epoch(kafka, &counter, config.timeout).await?;
    Ok(epoch.unwrap_or(0))
}

/// Fences transactional ids, and returns those that had been used.
async fn fence(
    kafka: &Kafka,
    config: &TransactionConfig,
    names: &[TransactionalId],
) -> krafka::Result<Vec<TransactionalId>> {
    let fence = |name| transactions::fence(kafka, name, config.timeout);
    let were_used = try_join_all(names.iter().map(fence)).await?;
    let used = names.iter().zip(were_used).filter(|(_, was_used)| *was_used);
    Ok(used.map(|(name, _)| name.clone()).collect())
}
