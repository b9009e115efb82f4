//! Transactions that another producer has begun, perhaps one of an earlier attempt on another machine: how they are named,
//! committed, and aborted.
//!
//! A producer's rows are with the brokers when the last of them was acknowledged; nobody sees them until `EndTxn`. That request
//! says which transaction it means by the producer's id and epoch, and who sends it does not matter. So a snapshot names both,
//! and any worker can commit, and do so again: brokers answer the same. `InitProducerId`, with which a producer begins, aborts
//! whatever was left open under its transactional id, and so is never sent for one that a snapshot may name.
//!
//! The client library has no call for this; its own connections are used, with TLS and login.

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

/// For how long a request is repeated that may work later.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A request, and the versions of it that serve.
#[derive(Debug, Clone, Copy)]
struct Call {
    api: ApiKey,
    oldest: i16,
    newest: i16,
}

const FIND: Call = Call {
    api: ApiKey::FindCoordinator,
    oldest: 1,
    newest: 2,
};
const BEGIN: Call = Call {
    api: ApiKey::InitProducerId,
    oldest: 0,
    newest: 4,
};
const END: Call = Call {
    api: ApiKey::EndTxn,
    oldest: 0,
    newest: 4,
};
/// With this version each transaction has an epoch of its own (KIP-890). Which one a transaction is ended with must be how it was begun.
const END_WITH_EPOCH: Call = Call {
    api: ApiKey::EndTxn,
    oldest: 5,
    newest: 5,
};

/// How a worker names its transactions, and how long they may stay open.
#[derive(Debug, Clone)]
pub(super) struct Transactions {
    pub(super) prefix: String,
    pub(super) attempt: u64,
    pub(super) worker: usize,
    pub(super) workers: usize,
    pub(super) timeout: Duration,
    /// Whether to continue if Kafka has aborted a transaction that a snapshot names.
    pub(super) skip_lost: bool,
    /// The job starts without state, and an earlier run may have had the same id.
    pub(super) reuses_id: bool,
}

/// Which producer of a job a transaction belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Name {
    /// What all of a sink begin with.
    pub(super) prefix: String,
    pub(super) attempt: u64,
    pub(super) worker: usize,
    /// A worker has several in turn: one is written while others wait for their snapshots.
    pub(super) slot: usize,
}

impl Name {
    /// The transactional id.
    pub(super) fn id(&self) -> String {
        format!("{}.{}.{}.{}", self.prefix, self.attempt, self.worker, self.slot)
    }

    /// From a transactional id, if it is of the sink with this prefix.
    pub(super) fn parse(prefix: &str, id: &str) -> Option<Name> {
        let rest = id.strip_prefix(prefix)?.strip_prefix('.')?;
        let mut numbers = rest.split('.');
        let mut next = || numbers.next()?.parse::<u64>().ok();
        let (attempt, worker, slot) = (next()?, next()?, next()?);
        let name = Name {
            prefix: prefix.to_owned(),
            attempt,
            worker: usize::try_from(worker).ok()?,
            slot: usize::try_from(slot).ok()?,
        };
        (name.id() == id).then_some(name)
    }
}

/// A transaction whose rows are with the brokers and not seen yet, as a snapshot names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prepared {
    pub(super) name: Name,
    /// How many workers the job had.
    pub(super) workers: usize,
    pub(super) producer: i64,
    pub(super) epoch: i16,
    /// Whether each transaction has an epoch of its own.
    pub(super) own_epoch: bool,
}

/// How a commit went that brokers have answered for good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Committed {
    /// The rows are seen, since now or before.
    Seen,
    /// The brokers have aborted the transaction; why, as they say it.
    Lost(String),
}

/// Commits a transaction. It may be committed already. `unanswered` becomes true where a request had no answer: it may still be on
/// its way.
pub(super) async fn commit(kafka: &Kafka, prepared: &Prepared, unanswered: &mut bool) -> krafka::Result<Committed> {
    let id = prepared.name.id();
    let request = EndTxnRequest::commit(&*id, prepared.producer, prepared.epoch);
    let call = if prepared.own_epoch { END_WITH_EPOCH } else { END };
    let lost = Cell::new(false);
    let end = async || {
        let response: krafka::Result<EndTxnResponse> = ask(kafka, &id, call, &request).await;
        lost.set(lost.get() || response.is_err());
        answer(response?.error_code)
    };
    let ended = with_retries(end).await;
    *unanswered = lost.get();
    match ended {
        Ok(()) => Ok(Committed::Seen),
        Err(error) if is_lost(&error) => Ok(Committed::Lost(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Whether an error says that a transaction is not there any more.
fn is_lost(error: &KrafkaError) -> bool {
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

/// Aborts what is open under a name, and shuts its producer out. Returns whether the name was ever used.
pub(super) async fn fence(kafka: &Kafka, name: &Name, timeout: Duration) -> krafka::Result<bool> {
    let id = name.id();
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let request = InitProducerIdRequest::transactional(&id, timeout_ms);
    let begin = async || {
        let response: InitProducerIdResponse = ask(kafka, &id, BEGIN, &request).await?;
        match response.error_code {
            // It is being aborted, and its producer has an epoch that is over.
            ErrorCode::ConcurrentTransactions => Ok(true),
            code => answer(code).map(|()| response.producer_epoch > 0),
        }
    };
    with_retries(begin).await
}

fn answer(code: ErrorCode) -> krafka::Result<()> {
    match code.is_ok() {
        true => Ok(()),
        false => Err(KrafkaError::broker(code, "the coordinator of transactions refused")),
    }
}

/// Repeats a request while its error is retriable.
pub(super) async fn with_retries<T>(attempt: impl AsyncFn() -> krafka::Result<T>) -> krafka::Result<T> {
    let until = Instant::now() + RETRY_TIMEOUT;
    let mut after = BACKOFF;
    loop {
        match attempt().await {
            Err(error) if error.is_retriable() && Instant::now() + after < until => {
                tokio::time::sleep(after).await;
                after = (after * 2).min(BACKOFF_MAX);
            }
            result => return result,
        }
    }
}

/// Asks the broker that keeps the transactions of an id.
async fn ask<Q: VersionedEncode, A: VersionedDecode>(
    kafka: &Kafka,
    id: &str,
    call: Call,
    request: &Q,
) -> krafka::Result<A> {
    let metadata = kafka_metadata(kafka);
    let find = FindCoordinatorRequest::for_transaction(id);
    let mut found: krafka::Result<FindCoordinatorResponse> = Err(KrafkaError::broker(
        ErrorCode::CoordinatorNotAvailable,
        "no broker is known",
    ));
    for broker in metadata.brokers() {
        found = send(kafka, broker.id(), broker.address(), FIND, &find).await;
        if found.is_ok() {
            break;
        }
    }
    if found.is_err() {
        // The brokers may have other addresses now. The caller retries either way.
        let _ = metadata.force_refresh(Some(&[])).await;
    }
    let found = found?;
    answer(found.error_code)?;
    let address = match found.host.contains(':') && !found.host.starts_with('[') {
        true => format!("[{}]:{}", found.host, found.port),
        false => format!("{}:{}", found.host, found.port),
    };
    send(kafka, found.node_id, &address, call, request).await
}

async fn send<Q: VersionedEncode, A: VersionedDecode>(
    kafka: &Kafka,
    broker: i32,
    address: &str,
    call: Call,
    request: &Q,
) -> krafka::Result<A> {
    let connection = kafka_pool(kafka).get_connection_by_id(broker, address).await?;
    let version = connection
        .negotiate_api_version(call.api, call.newest, call.oldest)
        .ok_or_else(|| KrafkaError::illegal_state(format!("broker {address} has no {:?} that serves", call.api)))?;
    let mut response = connection
        .send_request(call.api, version, |buffer| request.encode_versioned(version, buffer))
        .await?;
    A::decode_versioned(version, &mut response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_from_its_id() {
        let name = Name {
            prefix: "proffer.job.2.out".to_owned(),
            attempt: 12,
            worker: 3,
            slot: 0,
        };
        assert_eq!(name.id(), "proffer.job.2.out.12.3.0");
        assert_eq!(Name::parse("proffer.job.2.out", &name.id()), Some(name));
        for id in [
            "proffer.job.2.out.12.3",
            "proffer.job.2.out.12.3.0.1",
            "proffer.job.2.out.+1.3.0",
            "proffer.job.2.outs.1.2.3",
            "proffer.job.2.00000000000000ff.out.1.2.3",
        ] {
            assert_eq!(Name::parse("proffer.job.2.out", id), None, "{id}");
        }
    }
}
