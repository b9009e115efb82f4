//! A watch on keys in the masters' key-value store. It survives leader changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::Stream;
use proffer_http::leader_search::MasterFailure;
use proffer_proto::api::state_client::StateClient;
use proffer_proto::state as wire;
use proffer_proto::state::event;
use tonic::Streaming;

use super::submit::Failure;
use super::{Entry, StateError};
use crate::connection::MESSAGE_BYTES_MAX;
use crate::leader_connection::{Connection, Leader};
use crate::masters::leader_of;

/// An event from a [`Watch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key has this value now.
    Put(Entry),
    /// The key was deleted.
    Deleted {
        /// The key.
        key: String,
        /// The version of the deletion, or `None` if it happened while the watch was disconnected.
        version: Option<u64>,
    },
    /// The watch has caught up, after starting or after reconnecting.
    Current,
}

/// Reports the existing keys under a prefix, then [`Change::Current`], then every change.
///
/// If the stream breaks, for example after a leader change, the watch reconnects and reports the difference. A key that
/// changed several times in between is reported once, with its final value. A key that was created and deleted again is
/// not reported. The reported versions of each key strictly increase.
///
/// The watch keeps every key's name and version in memory. If a master disconnects a watch that reads too slowly, the
/// watch also reconnects and reports the difference.
///
/// ```no_run
/// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
/// use proffer_sdk::state::Change;
///
/// let mut watch = state.watch("target/");
/// loop {
///     match watch.next().await? {
///         Change::Put(entry) => println!("{} is {:?}", entry.key, entry.value),
///         Change::Deleted { key, .. } => println!("{key} is gone"),
///         Change::Current => println!("that is all for now"),
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    leader: Leader,
    request: wire::Watch,
    stream: Option<(Connection, Streaming<wire::Event>)>,
    view: View,
}

impl Watch {
    pub(super) fn new(leader: Leader, namespace: String, prefix: String) -> Self {
        let request = wire::Watch {
            namespace,
            prefix: Some(prefix),
        };
        Watch {
            leader,
            request,
            stream: None,
            view: View::default(),
        }
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// Fails if the masters reject the watch, for example because its framework was removed. It never fails with
    /// [`StateError::Unavailable`], because it searches for a leader indefinitely.
    ///
    /// ```no_run
    /// # async fn example(mut watch: proffer_sdk::state::Watch) -> anyhow::Result<()> {
    /// let change = watch.next().await?;
    /// # Ok(()) }
    /// ```
    pub async fn next(&mut self) -> Result<Change, StateError> {
        loop {
            if let Some(change) = self.view.changes.pop_front() {
                return Ok(change);
            }
            let Some((connection, stream)) = &mut self.stream else {
                self.open().await?;
                continue;
            };
            let (leader, reason) = match stream.message().await {
                Ok(Some(event)) => {
                    let current = matches!(event.body, Some(event::Body::Current(_)));
                    self.view.apply(event);
                    if current {
                        self.leader.confirm(connection).await;
                    }
                    continue;
                }
                Ok(None) => (None, "the master closed the watch on the framework state".to_owned()),
                Err(status) => (leader_of(&status), status.message().to_owned()),
            };
            let connection = connection.clone();
            self.stream = None;
            let failure = MasterFailure::NotLeader(leader);
            self.leader.failed(&connection, failure, reason).await;
        }
    }

    /// Converts this into a stream that ends after its first error.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) {
    /// use proffer_sdk::futures_util::StreamExt as _;
    ///
    /// let mut changes = std::pin::pin!(state.watch("").into_stream());
    /// while let Some(Ok(change)) = changes.next().await {
    ///     println!("{change:?}");
    /// }
    /// # }
    /// ```
    pub fn into_stream(self) -> impl Stream<Item = Result<Change, StateError>> + Send {
        futures_util::stream::unfold(Some(self), |watch| async move {
            let mut watch = watch?;
            match watch.next().await {
                Ok(change) => Some((Ok(change), Some(watch))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    async fn open(&mut self) -> Result<(), StateError> {
        let connection = self.leader.connection().await;
        let mut client = StateClient::new(connection.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let opening = client.watch(self.request.clone());
        let (failure, reason) = match tokio::time::timeout(connection.response_timeout, opening).await {
            Ok(Ok(response)) => {
                self.view.begin();
                self.stream = Some((connection, response.into_inner()));
                return Ok(());
            }
            Ok(Err(status)) => match Failure::from_status(&status) {
                Failure::Final(error) => {
                    self.leader.confirm(&connection).await;
                    return Err(error);
                }
                Failure::Retry(failure, reason) | Failure::Unsent(failure, reason) => (failure, reason),
                Failure::Denied(reason) => return Err(StateError::Rejected(reason)),
            },
            Err(_) => (
                MasterFailure::TimedOut,
                format!("the request to {} timed out", connection.address),
            ),
        };
        self.leader.failed(&connection, failure, reason).await;
        Ok(())
    }
}

#[derive(Debug, Default)]
struct View {
    /// The last reported version of each existing key.
    known: BTreeMap<String, u64>,
    /// The keys in the stream's initial listing so far, or `None` once it is complete.
    listed: Option<BTreeSet<String>>,
    changes: VecDeque<Change>,
}

impl View {
    fn begin(&mut self) {
        self.listed = Some(BTreeSet::new());
    }

    fn apply(&mut self, event: wire::Event) {
        match event.body {
            Some(event::Body::Put(entry)) => self.put(entry),
            Some(event::Body::Deleted(deleted)) => self.deleted(deleted.key, deleted.version),
            Some(event::Body::Current(_)) => self.current(),
            None => {}
        }
    }

    fn put(&mut self, entry: wire::Entry) {
        if let Some(listed) = &mut self.listed {
            listed.insert(entry.key.clone());
        }
        let known = self.known.get(&entry.key);
        if known.is_some_and(|&known| known >= entry.version) {
            return;
        }
        self.known.insert(entry.key.clone(), entry.version);
        self.changes.push_back(Change::Put(Entry::from_wire(entry)));
    }

    fn deleted(&mut self, key: String, version: u64) {
        if self.known.get(&key).is_some_and(|&known| known < version) {
            self.known.remove(&key);
            let version = Some(version);
            self.changes.push_back(Change::Deleted { key, version });
        }
    }

    /// Known keys that were not listed were deleted while the watch was disconnected.
    fn current(&mut self) {
        let listed = self.listed.take().unwrap_or_default();
        let changes = &mut self.changes;
        self.known.retain(|key, _| {
            let exists = listed.contains(key);
            if !exists {
                let (key, version) = (key.clone(), None);
                changes.push_back(Change::Deleted { key, version });
            }
            exists
        });
        self.changes.push_back(Change::Current);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, version: u64) -> event::Body {
        event::Body::Put(wire::Entry {
            key: key.into(),
            value: Some("v".into()),
            version,
        })
    }

    fn deleted(key: &str, version: u64) -> event::Body {
        let key = key.into();
        event::Body::Deleted(wire::Deleted { key, version })
    }

    /// Returns the changes reported for one stream's events.
    fn told(view: &mut View, events: Vec<event::Body>) -> Vec<String> {
        view.begin();
        for body in events {
            view.apply(wire::Event { body: Some(body) });
        }
        let channel = |change| match change {
            Change::Put(entry) => format!("{}@{}", entry.key, entry.version),
            Change::Deleted { key, version } => format!("-{key}@{}", version.unwrap_or_default()),
            Change::Current => ".".to_owned(),
        };
        view.changes.drain(..).map(channel).collect()
    }

    fn current() -> event::Body {
        event::Body::Current(wire::Current {})
    }

    #[test]
    fn a_stream_that_begins_again_tells_only_what_changed() {
        let mut view = View::default();
        let first = vec![
            put("a", 1),
            put("b", 2),
            put("c", 3),
            current(),
            put("a", 4),
            deleted("b", 5),
        ];
        assert_eq!(told(&mut view, first), ["a@1", "b@2", "c@3", ".", "a@4", "-b@5"]);
        let second = vec![put("a", 4), put("b", 7), put("d", 8), current(), put("d", 9)];
        assert_eq!(told(&mut view, second), ["b@7", "d@8", "-c@0", ".", "d@9"]);
    }

    #[test]
    fn a_list_that_broke_off_deletes_nothing() {
        let mut view = View::default();
        assert_eq!(
            told(&mut view, vec![put("a", 1), put("b", 2), current()]),
            ["a@1", "b@2", "."]
        );
        assert_eq!(told(&mut view, vec![put("a", 3)]), ["a@3"]);
        assert_eq!(told(&mut view, vec![put("a", 3), put("b", 2), current()]), ["."]);
    }

    #[test]
    fn nothing_is_told_twice_and_nothing_goes_back() {
        let mut view = View::default();
        let events = vec![
            current(),
            put("a", 3),
            put("a", 3),
            put("a", 2),
            deleted("a", 2),
            deleted("z", 9),
        ];
        assert_eq!(told(&mut view, events), [".", "a@3"]);
    }
}
