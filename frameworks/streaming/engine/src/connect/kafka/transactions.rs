//! Naming, committing and aborting Kafka transactions that another producer started, possibly before the job was
//! restarted on another machine. Each run of the job's workers is an *attempt*.
//!
//! Acknowledged records are durable, but invisible until an `EndTxn` request commits them. That request identifies the
//! transaction by producer id and producer epoch, regardless of its sender, and is idempotent. So a snapshot stores
//! both numbers, and any worker can commit. An `InitProducerId` request aborts the open transaction of a transactional
//! id, so it is never sent for an id that a snapshot may contain.
//!
//! The client library has no API for this, so raw requests are sent over its authenticated connections.

use std::cell::Cell;
use std::time::Duration;

use krafka::__private::protocol::{
    ApiKey, EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, VersionedDecode, VersionedEncode,
};
use krafka::__private::{kafka_metadata, kafka_pool};
use krafka::error::ErrorCode;
use krafka::{Kafka, KrafkaError};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// How long a request is retried after retriable errors.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// An API key with its supported versions.
#[derive(Debug, Clone, Copy)]
struct ApiVersions {
    api: ApiKey,
    oldest: i16,
    newest: i16,
}

const FIND_COORDINATOR: ApiVersions = ApiVersions {
    api: ApiKey::FindCoordinator,
    oldest: 1,
    newest: 2,
};
const INIT_PRODUCER_ID: ApiVersions = ApiVersions {
    api: ApiKey::InitProducerId,
    oldest: 0,
    newest: 4,
};
const END_TXN: ApiVersions = ApiVersions {
    api: ApiKey::EndTxn,
    oldest: 0,
    newest: 4,
};
/// From `EndTxn` version 5 on, each transaction has its own producer epoch (KIP-890). A transaction must be ended with
/// the protocol that started it.
const END_TXN_WITH_EPOCH: ApiVersions = ApiVersions {
    api: ApiKey::EndTxn,
    oldest: 5,
    newest: 5,
};

/// A worker's transaction settings: the parts of its transactional ids, and the transaction timeout.
#[derive(Debug, Clone)]
pub(super) struct TransactionConfig {
    pub(super) prefix: String,
    pub(super) attempt: u64,
    pub(super) worker: usize,
    pub(super) workers: usize,
    pub(super) timeout: Duration,
    /// The option `lost = 'skip'`: the job continues if Kafka has aborted a transaction that a snapshot lists.
    pub(super) skip_lost: bool,
    /// True if the job starts without state, and an earlier submission may have had the same job id.
    pub(super) may_reuse_job_id: bool,
}

impl TransactionConfig {
    pub(super) fn id(&self, attempt: u64, worker: usize, slot: usize) -> TransactionalId {
        TransactionalId {
            prefix: self.prefix.clone(),
            attempt,
            worker,
            slot,
        }
    }
}

/// The components of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct TransactionalId {
    /// The prefix that all ids of a sink share.
    pub(super) prefix: String,
    pub(super) attempt: u64,
    pub(super) worker: usize,
    /// The index of the producer on its worker. A worker has several producers: it writes with one, while the
    /// transactions of the others wait for their snapshots to be committed.
    pub(super) slot: usize,
}

impl TransactionalId {
    pub(super) fn id(&self) -> String {
        format!("{}.{}.{}.{}", self.prefix, self.attempt, self.worker, self.slot)
    }

    /// Parses a transactional id, if it has this prefix.
    pub(super) fn parse(prefix: &str, id: &str) -> Option<TransactionalId> {
        let rest = id.strip_prefix(prefix)?.strip_prefix('.')?;
        let mut numbers = rest.split('.');
        let mut next = || numbers.next()?.parse::<u64>().ok();
        let (attempt, worker, slot) = (next()?, next()?, next()?);
        let name = TransactionalId {
            prefix: prefix.to_owned(),
            attempt,
            worker: usize::try_from(worker).ok()?,
            slot: usize::try_from(slot).ok()?,
        };
        (name.id() == id).then_some(name)
    }
}

/// A flushed but uncommitted transaction, as stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreparedTransaction {
    pub(super) name: TransactionalId,
    /// The number of workers that the job had.
    pub(super) workers: usize,
    pub(super) producer: i64,
    pub(super) epoch: i16,
    /// True if the transaction was started with the protocol of KIP-890, in which each transaction has its own producer
    /// epoch.
    pub(super) own_epoch: bool,
    /// Its number on its worker. Without `own_epoch`, nothing else distinguishes the transactions of one producer.
    #[serde(default)]
    pub(super) sequence: u64,
}

/// The final outcome of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CommitOutcome {
    /// The transaction is committed, now or earlier.
    Committed,
    /// The brokers have aborted the transaction, with their error.
    Aborted(String),
}

/// Commits a transaction. Idempotent. Sets `commit_in_flight` if a request got no response, and so may still be in
/// flight.
pub(super) async fn commit(
    kafka: &Kafka,
    prepared: &PreparedTransaction,
    commit_in_flight: &mut bool,
) -> krafka::Result<CommitOutcome> {
    let id = prepared.name.id();
    let request = EndTxnRequest::commit(&*id, prepared.producer, prepared.epoch);
    let versions = if prepared.own_epoch {
        END_TXN_WITH_EPOCH
    } else {
        END_TXN
    };
    let no_response = Cell::new(false);
    let end = async || {
        let response: krafka::Result<EndTxnResponse> = send_to_coordinator(kafka, &id, versions, &request).await;
        no_response.set(no_response.get() || response.is_err());
        check_code(response?.error_code)
    };
    let ended = with_retries(end).await;
    *commit_in_flight = no_response.get();
    match ended {
        Ok(()) => Ok(CommitOutcome::Committed),
        Err(error) if is_transaction_gone(&error) => Ok(CommitOutcome::Aborted(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Returns true if the error means that the transaction no longer exists.
fn is_transaction_gone(error: &KrafkaError) -> bool {
    let code = match error {
        KrafkaError::Fenced { .. } => return true,
        KrafkaError::Broker { code, .. } => code,
        _ => return false,
    };
    matches!(
        code,
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
            | ErrorCode::InvalidTxnState
            | ErrorCode::UnknownProducerId
    )
}

/// Aborts the open transaction of an id, and fences its producer. Returns true if the id was ever used.
pub(super) async fn fence(kafka: &Kafka, name: &TransactionalId, timeout: Duration) -> krafka::Result<bool> {
    let epoch = bump_epoch(kafka, &name.id(), timeout).await?;
    Ok(epoch != Some(0))
}

/// Increments the producer epoch of an id, and returns it. A new id gets the epoch 0. Returns `None` if the brokers are
/// still aborting the id's transaction; its producer is then already fenced.
pub(super) async fn bump_epoch(kafka: &Kafka, id: &str, timeout: Duration) -> krafka::Result<Option<i16>> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let request = InitProducerIdRequest::transactional(id, timeout_ms);
    let init_producer = async || {
        let response: InitProducerIdResponse = send_to_coordinator(kafka, id, INIT_PRODUCER_ID, &request).await?;
        match response.error_code {
            ErrorCode::ConcurrentTransactions => Ok(None),
            code => check_code(code).map(|()| Some(response.producer_epoch)),
        }
    };
    with_retries(init_producer).await
}

fn check_code(code: ErrorCode) -> krafka::Result<()> {
    match code.is_ok() {
        true => Ok(()),
        false => Err(KrafkaError::broker(
            code,
            "the transaction coordinator rejected the request",
        )),
    }
}

/// Repeats a request while its error is retriable.
pub(super) async fn with_retries<T>(attempt: impl AsyncFn() -> krafka::Result<T>) -> krafka::Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut backoff = BACKOFF;
    loop {
        match attempt().await {
            Err(error) if error.is_retriable() && Instant::now() + backoff < deadline => {
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
            result => return result,
        }
    }
}

/// Sends a request to the transaction coordinator of an id.
async fn send_to_coordinator<Q: VersionedEncode, A: VersionedDecode>(
    kafka: &Kafka,
    id: &str,
    versions: ApiVersions,
    request: &Q,
) -> krafka::Result<A> {
    let metadata = kafka_metadata(kafka);
    let find = FindCoordinatorRequest::for_transaction(id);
    let mut coordinator: krafka::Result<FindCoordinatorResponse> = Err(KrafkaError::broker(
        ErrorCode::CoordinatorNotAvailable,
        "the cluster metadata lists no broker",
    ));
    for broker in metadata.brokers() {
        coordinator = send(kafka, broker.id(), broker.address(), FIND_COORDINATOR, &find).await;
        if coordinator.is_ok() {
            break;
        }
    }
    if coordinator.is_err() {
        // The brokers may have other addresses now. The caller retries either way.
        let _ = metadata.force_refresh(Some(&[])).await;
    }
    let coordinator = coordinator?;
    check_code(coordinator.error_code)?;
    let address = match coordinator.host.contains(':') && !coordinator.host.starts_with('[') {
        true => format!("[{}]:{}", coordinator.host, coordinator.port),
        false => format!("{}:{}", coordinator.host, coordinator.port),
    };
    send(kafka, coordinator.node_id, &address, versions, request).await
}

async fn send<Q: VersionedEncode, A: VersionedDecode>(
    kafka: &Kafka,
    broker: i32,
    address: &str,
    versions: ApiVersions,
    request: &Q,
) -> krafka::Result<A> {
    let connection = kafka_pool(kafka).get_connection_by_id(broker, address).await?;
    let version = connection
        .negotiate_api_version(versions.api, versions.newest, versions.oldest)
        .ok_or_else(|| {
            KrafkaError::illegal_state(format!(
                "broker {address} supports no compatible version of {:?}",
                versions.api
            ))
        })?;
    let mut response = connection
        .send_request(versions.api, version, |buffer| {
            request.encode_versioned(version, buffer)
        })
        .await?;
    A::decode_versioned(version, &mut response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_from_its_id() {
        let name = TransactionalId {
            prefix: "proffer.job.2.out".to_owned(),
            attempt: 12,
            worker: 3,
            slot: 0,
        };
        assert_eq!(name.id(), "proffer.job.2.out.12.3.0");
        assert_eq!(TransactionalId::parse("proffer.job.2.out", &name.id()), Some(name));
        for id in [
            "proffer.job.2.out.12.3",
            "proffer.job.2.out.12.3.0.1",
            "proffer.job.2.out.+1.3.0",
            "proffer.job.2.outs.1.2.3",
            "proffer.job.2.00000000000000ff.out.1.2.3",
        ] {
            assert_eq!(TransactionalId::parse("proffer.job.2.out", id), None, "{id}");
        }
    }
}
