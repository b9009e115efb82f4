//! Background monitors: watches on the keys that workers write in the masters' state, status polling of each job's
//! coordinator (worker 0), and TCP probes of the workers' hosts.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use proffer_http::local_host::is_local;
use proffer_sdk::Sender;
use proffer_sdk::state::{Change, Entry, State};
use proffer_stream_engine::state::location::StoreLocation;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::event_loop::Message;
use super::job::ProbeResult;
use super::store::{guarded_id, parse};
use super::worker::WorkerClient;
use super::worker_connection::prevent_downgrade;
use crate::assignment::SNAPSHOT_PREFIX;
use crate::platform::is_on_network_file_system;
use crate::report::Phase;

/// The prefixes of the keys that workers write: the entry that names a job's committed snapshot, and the job's last
/// fatal error.
const PREFIXES: [&str; 2] = [SNAPSHOT_PREFIX, "last-words/"];
/// The status poll interval right after a launch, and the number of polls that use it.
const FAST_POLL: (Duration, u32) = (Duration::from_millis(5), 400);
/// The poll intervals while the job is starting, and once it runs.
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(50);
const RUNNING_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval and timeout of host probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a shared file system may take to show another host's write.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a failed watch is retried.
const WATCH_RETRY: Duration = Duration::from_secs(1);

/// Tokio tasks that are aborted on drop.
pub(super) type Monitor = JoinSet<()>;

/// Watches the keys that workers write in the masters' state, and sends each change to the scheduler's event loop.
pub(super) fn watch_worker_entries(state: &State, sender: &Sender<Message>) -> Monitor {
    Monitor::from_iter(PREFIXES.map(|prefix| watch(state.clone(), prefix, sender.clone())))
}

async fn watch(state: State, prefix: &'static str, sender: Sender<Message>) {
    loop {
        let mut watch = state.watch(prefix);
        let error = loop {
            let entry = match watch.next().await {
                // A guard entry only tells older schedulers that the job needs a newer one.
                Ok(Change::Put(entry)) if guarded_id(&entry).is_some() => continue,
                Ok(Change::Put(entry)) => entry,
                Ok(Change::Deleted { .. } | Change::Current) => continue,
                Err(error) => break error,
            };
            let Some(message) = to_message(prefix, &entry) else {
                tracing::warn!(
                    key = entry.key,
                    "failed to parse a worker's entry in the masters' state"
                );
                continue;
            };
            if sender.send_bounded(message).await.is_err() {
                return;
            }
        };
        tracing::warn!(%error, prefix, "failed to watch the workers' entries in the masters' state; retrying");
        tokio::time::sleep(WATCH_RETRY).await;
    }
}

fn to_message(prefix: &str, entry: &Entry) -> Option<Message> {
    let id = entry.key.strip_prefix(prefix)?.to_owned();
    match prefix == PREFIXES[0] {
        true => Some(Message::Committed {
            id,
            commit_entry: parse(entry).ok()?,
            version: entry.version,
            diagnostics: parse(entry).unwrap_or_default(),
        }),
        false => Some(Message::WorkerError {
            id,
            error: parse(entry).ok()?,
        }),
    }
}

/// Polls the status of an attempt's worker 0.
pub(super) fn poll_status(name: String, client: WorkerClient, sender: Sender<Message>) -> Monitor {
    Monitor::from_iter([async move {
        let _uses_tls = prevent_downgrade(&client.token);
        let mut polls = 0;
        let mut is_running = false;
        loop {
            if let Ok(mut report) = client.detailed_status().await {
                // Overwrite the reported job name. Older workers report the job's id instead, and no worker may publish
                // metrics under another job's name.
                report.status.job.clone_from(&name);
                is_running |= report.status.phase != Phase::Starting;
                let message = Message::StatusReport {
                    name: name.clone(),
                    report: Box::new(report),
                };
                if sender.send_bounded(message).await.is_err() {
                    return;
                }
            }
            polls += 1;
            let interval = match is_running {
                true => RUNNING_POLL_INTERVAL,
                false if polls < FAST_POLL.1 => FAST_POLL.0,
                false => STARTING_POLL_INTERVAL,
            };
            tokio::time::sleep(interval).await;
        }
    }])
}

/// Probes the hosts of an attempt's workers, at the workers' ports.
pub(super) fn probe_hosts(name: String, attempt: u64, addresses: Vec<String>, sender: Sender<Message>) -> Monitor {
    let mut probes = Monitor::new();
    for (worker, address) in addresses.into_iter().enumerate() {
        let (name, sender) = (name.clone(), sender.clone());
        probes.spawn(async move {
            loop {
                let (name, probe) = (name.clone(), probe(&address).await);
                let probed = Message::Probed {
                    name,
                    attempt,
                    worker,
                    probe,
                };
                if sender.send_bounded(probed).await.is_err() {
                    return;
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        });
    }
    probes
}

/// Checks that the attempt's snapshot directory is visible on this host, and whether that shows a shared store.
pub(super) fn check_snapshot_visible(
    name: String,
    attempt: u64,
    store: &str,
    id: &str,
    worker_address: String,
    sender: Sender<Message>,
) -> Monitor {
    // The path is built here, because one from a worker could point anywhere.
    let attempt_directory = format!("{id}/attempt-{attempt}");
    let place: Result<StoreLocation, _> = store.parse();
    Monitor::from_iter([async move {
        // A bucket is visible from every host.
        let Ok(StoreLocation::Directory(directory)) = place else {
            return;
        };
        let path = directory.join(attempt_directory);
        let started = Instant::now();
        while let Ok(false) = tokio::fs::try_exists(&path).await {
            if started.elapsed() >= VISIBILITY_TIMEOUT {
                let place = directory.display().to_string();
                let _ = sender.send(Message::SnapshotNotVisible { name, attempt, place });
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        if is_remote(&worker_address).await && tokio::fs::metadata(&path).await.is_ok()
            || is_network_store(directory).await
        {
            let _ = sender.send(Message::StoreShared { name });
        }
    }])
}

async fn is_remote(address: &str) -> bool {
    let found = tokio::net::lookup_host(address).await;
    found.is_ok_and(|mut found| !found.any(|address| is_local(address.ip())))
}

/// Returns true if this host has mounted the directory over the network, and its server responds.
pub(super) async fn is_network_store(directory: PathBuf) -> bool {
    let check = tokio::task::spawn_blocking(move || is_on_network_file_system(&directory));
    matches!(tokio::time::timeout(VISIBILITY_TIMEOUT, check).await, Ok(Ok(true)))
}

async fn probe(address: &str) -> ProbeResult {
    let found = match tokio::time::timeout(PROBE_TIMEOUT, tokio::net::lookup_host(address)).await {
        Ok(Ok(found)) => found.collect::<Vec<_>>(),
        Ok(Err(error)) => return ProbeResult::Impossible(error.to_string()),
        Err(_) => return ProbeResult::Impossible("timed out resolving its host name".to_owned()),
    };
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(&*found)).await {
        Ok(Ok(_)) => ProbeResult::Answered,
        // A refused connection proves that the host is up.
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ProbeResult::Answered,
        Ok(Err(_)) | Err(_) => ProbeResult::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_probe_is_a_response_and_an_unresolved_name_is_inconclusive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(probe(&address).await, ProbeResult::Answered);
        drop(listener);
        assert_eq!(probe(&address).await, ProbeResult::Answered);
        assert!(matches!(probe("host.invalid:7").await, ProbeResult::Impossible(_)));
    }
}
