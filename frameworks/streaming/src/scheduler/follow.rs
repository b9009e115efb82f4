//! Follows what workers write into the masters' state, how the first worker of each job does, and whether the hosts of workers
//! answer at all.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use proffer_sdk::Sender;
use proffer_sdk::state::{Change, Entry, State};
use proffer_stream_engine::state::place::Place;
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};

use super::framework::Message;
use super::job::Knock;
use super::store::{guarded_id, parse};
use super::worker::Contact;
use crate::assignment::SNAPSHOT;
use crate::report::Phase;

/// What workers write: which snapshots count, and why they could not go on.
const PREFIXES: [&str; 2] = [SNAPSHOT, "last-words/"];
/// How often a worker is asked that has just been launched, and for how many times.
const EARLY: (Duration, u32) = (Duration::from_millis(5), 400);
/// How often it is asked later, before it computes and after.
const SOON: Duration = Duration::from_millis(50);
const LATER: Duration = Duration::from_millis(500);
/// How often it is looked whether hosts answer, and how long an answer may take.
const KNOCK_EVERY: Duration = Duration::from_millis(500);
const KNOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// A shared file system may take so long to show what another host has written.
const SEEN_WITHIN: Duration = Duration::from_secs(3);
/// When a watch that the masters refuse is tried again.
const WATCH_AGAIN: Duration = Duration::from_secs(1);

/// Ends what it has when it is dropped.
#[derive(Debug)]
pub(super) struct Follower(JoinHandle<()>);

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Tells the scheduler of what workers write.
pub(super) fn written(state: &State, sender: &Sender<Message>) -> Vec<Follower> {
    let follow = |prefix| Follower(tokio::spawn(watch(state.clone(), prefix, sender.clone())));
    PREFIXES.into_iter().map(follow).collect()
}

async fn watch(state: State, prefix: &'static str, sender: Sender<Message>) {
    loop {
        let mut watch = state.watch(prefix);
        let error = loop {
            let entry = match watch.next().await {
                Ok(Change::Put(entry)) if guarded_id(&entry).is_some() => continue,
                Ok(Change::Put(entry)) => entry,
                Ok(Change::Deleted { .. } | Change::Current) => continue,
                Err(error) => break error,
            };
            let Some(message) = message(prefix, &entry) else {
                tracing::warn!(key = entry.key, "cannot read what a worker wrote");
                continue;
            };
            if sender.send(message).is_err() {
                return;
            }
        };
        tracing::warn!(%error, prefix, "what workers write cannot be followed");
        tokio::time::sleep(WATCH_AGAIN).await;
    }
}

fn message(prefix: &str, entry: &Entry) -> Option<Message> {
    let id = entry.key.strip_prefix(prefix)?.to_owned();
    match prefix == PREFIXES[0] {
        true => Some(Message::Counts {
            id,
            current: parse(entry).ok()?,
            version: entry.version,
        }),
        false => Some(Message::LastWords {
            id,
            words: parse(entry).ok()?,
        }),
    }
}

/// Asks worker 0 of an attempt again and again how the job does.
pub(super) fn worker(name: String, contact: Contact, sender: Sender<Message>) -> Follower {
    Follower(tokio::spawn(async move {
        let mut asked = 0;
        let mut computes = false;
        loop {
            if let Ok(mut status) = contact.status().await {
                // Older workers report the job's id, and no worker may label another job's metrics.
                status.job.clone_from(&name);
                computes |= status.phase != Phase::Starting;
                let (name, status) = (name.clone(), Box::new(status));
                if sender.send(Message::Heard { name, status }).is_err() {
                    return;
                }
            }
            asked += 1;
            let pause = match computes {
                true => LATER,
                false if asked < EARLY.1 => EARLY.0,
                false => SOON,
            };
            tokio::time::sleep(pause).await;
        }
    }))
}

/// Looks again and again whether the hosts of an attempt's workers answer, at the ports of the workers.
pub(super) fn hosts(name: String, attempt: u64, addresses: Vec<String>, sender: Sender<Message>) -> Follower {
    Follower(tokio::spawn(async move {
        let mut knocking = JoinSet::new();
        for (worker, address) in addresses.into_iter().enumerate() {
            let (name, sender) = (name.clone(), sender.clone());
            knocking.spawn(async move {
                loop {
                    let (name, knock) = (name.clone(), knock(&address).await);
                    let knocked = Message::Knocked {
                        name,
                        attempt,
                        worker,
                        knock,
                    };
                    if sender.send(knocked).is_err() {
                        return;
                    }
                    tokio::time::sleep(KNOCK_EVERY).await;
                }
            });
        }
        while knocking.join_next().await.is_some() {}
    }))
}

/// Looks whether a snapshot is where this host would find it.
pub(super) fn snapshot(name: String, attempt: u64, store: &str, id: &str, sender: Sender<Message>) -> Follower {
    // A path that a worker wrote could lead the scheduler anywhere.
    let of_attempt = format!("{id}/attempt-{attempt}");
    let place: Result<Place, _> = store.parse();
    Follower(tokio::spawn(async move {
        // What is in a bucket everybody sees.
        let Ok(Place::Directory(directory)) = place else { return };
        let path = directory.join(of_attempt);
        let begun = Instant::now();
        while let Ok(false) = tokio::fs::try_exists(&path).await {
            if begun.elapsed() >= SEEN_WITHIN {
                let place = directory.display().to_string();
                let _ = sender.send(Message::Unseen { name, attempt, place });
                return;
            }
            tokio::time::sleep(KNOCK_EVERY).await;
        }
    }))
}

async fn knock(address: &str) -> Knock {
    let found = match tokio::time::timeout(KNOCK_TIMEOUT, tokio::net::lookup_host(address)).await {
        Ok(Ok(found)) => found.collect::<Vec<_>>(),
        Ok(Err(error)) => return Knock::Impossible(error.to_string()),
        Err(_) => return Knock::Impossible("its name is not resolved in time".to_owned()),
    };
    match tokio::time::timeout(KNOCK_TIMEOUT, TcpStream::connect(&*found)).await {
        Ok(Ok(_)) => Knock::Answered,
        // A host that refuses is there.
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Knock::Answered,
        Ok(Err(_)) | Err(_) => Knock::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_that_refuses_answers_and_a_name_that_nobody_knows_says_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(knock(&address).await, Knock::Answered);
        drop(listener);
        assert_eq!(knock(&address).await, Knock::Answered);
        assert!(matches!(knock("host.invalid:7").await, Knock::Impossible(_)));
    }
}
