//! A small replicated key-value store on the masters, so that a framework needs no database of its own.
//!
//! Every operation is linearizable. An acknowledged write survives the loss of any minority of the masters, and of all
//! schedulers.
//!
//! ```no_run
//! # async fn example(framework_id: proffer_sdk::proto::v1::FrameworkId) -> anyhow::Result<()> {
//! use proffer_sdk::state::{Outcome, State};
//!
//! let state = State::for_framework("10.0.0.1:5050,10.0.0.2:5050,10.0.0.3:5050".parse()?, &framework_id);
//! state.put("target", "3").await?;
//! let target = state.get("target").await?.expect("it was just written");
//! match state.compare_and_set("target", target.version, "4").await? {
//!     Outcome::Done { version } => println!("written as version {version}"),
//!     Outcome::Conflict { present } => println!("somebody else was faster: {present:?}"),
//!     Outcome::Unknown { present } => println!("perhaps written; there is now {present:?}"),
//! }
//! # Ok(()) }
//! ```
//!
//! # Names and limits
//! | Item | Limit |
//! |---|---|
//! | namespace | 1 to 256 bytes of `A-Z a-z 0-9 . _ - /` |
//! | key | 1 to 1024 bytes of UTF-8 without control characters |
//! | value | 1 MiB |
//! | all namespaces together | set on the masters, with a share for each team. Writes beyond it fail with [`StateError::Full`] |
//!
//! A framework's own namespace, [`State::for_framework`], is deleted when the framework is removed. Any other namespace
//! exists until its keys are deleted. Store metadata here, not bulk data: every master holds all state in memory, and
//! every write waits for a majority of the masters' disks.
//!
//! # Versions
//! Each write gives its key a higher *version*, even after a deletion. Versions are unique across the cluster. Version
//! 0 means that the key does not exist.
//!
//! # Leader changes
//! A call is retried at the new leader until [`State::timeout`] expires. If the response to a write is lost:
//!
//! | Call | Result |
//! |---|---|
//! | [`put`](State::put), [`delete`](State::delete) | The write may be applied twice, overwriting another client's write in between. |
//! | [`compare_and_set`](State::compare_and_set), [`create`](State::create), [`compare_and_delete`](State::compare_and_delete) | The write is applied at most once. [`Outcome::Conflict`] means that no attempt had any effect. [`Outcome::Unknown`] carries the current value, which an earlier attempt or another client may have written. |
//!
//! After a timeout, [`StateError::Unavailable`] means that nothing was written. [`StateError::Unknown`] means that the
//! write may have been applied, or may still be.
//!
//! An unanswered attempt can even take effect *after* its retry, if it was delayed on its way to a master that lost and
//! regained leadership. An expected version of 1 or more prevents this, because versions are never reused. `put`,
//! `delete` and `create` have no such protection.

mod capacity;
mod submit;
mod watch;

use std::time::Duration;

pub use bytes::Bytes;
use proffer_proto::state as wire;
use proffer_proto::state::{answer, call};
use proffer_proto::v1::FrameworkId;

use crate::leader_connection::Leader;
use crate::masters::Masters;
pub use capacity::Capacity;
use submit::WriteResponse;
pub use watch::{Change, Watch};

/// A client for one namespace of the replicated state. Clones are cheap and share a connection. Concurrent calls are
/// batched, so many writes cost the masters little more than a few.
#[derive(Debug, Clone)]
pub struct State {
    leader: Leader,
    namespace: String,
    timeout: Duration,
}

/// A key with its value and version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Bytes,
    /// The version of the last write.
    pub version: u64,
}

/// A key without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The key.
    pub name: String,
    /// The version of the last write.
    pub version: u64,
}

/// The result of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the write may not have been done"]
pub enum Outcome {
    /// The write was applied exactly once.
    Done {
        /// The version of the write or the deletion.
        version: u64,
    },
    /// The key did not have the expected version, and nothing was written.
    Conflict {
        /// The current entry.
        present: Option<Entry>,
    },
    /// A response was lost, and the key no longer has the expected version. Either this write or another one changed
    /// it.
    Unknown {
        /// The current entry.
        present: Option<Entry>,
    },
}

impl Outcome {
    /// Returns true if the write was definitely applied.
    ///
    /// ```
    /// use proffer_sdk::state::Outcome;
    ///
    /// assert!(Outcome::Done { version: 7 }.is_done());
    /// assert!(!Outcome::Conflict { present: None }.is_done());
    /// ```
    pub fn is_done(&self) -> bool {
        matches!(self, Outcome::Done { .. })
    }

    /// Resolves [`Outcome::Unknown`] to `Done` if the key now holds `value`, and to `Conflict` otherwise.
    ///
    /// This is only correct if every write has a unique value, for example one that contains a random id. A conflict
    /// then means that the write was either not applied or already overwritten.
    ///
    /// ```
    /// use proffer_sdk::state::{Entry, Outcome};
    ///
    /// let entry = Entry { key: "leader".into(), value: "scheduler-7f3a".into(), version: 12 };
    /// let unknown = Outcome::Unknown { present: Some(entry) };
    /// assert_eq!(unknown.clone().settle(b"scheduler-7f3a"), Outcome::Done { version: 12 });
    /// assert!(!unknown.settle(b"scheduler-9b21").is_done());
    /// ```
    pub fn settle(self, value: &[u8]) -> Self {
        match self {
            Outcome::Unknown { present: Some(entry) } if entry.value == value => {
                Outcome::Done { version: entry.version }
            }
            Outcome::Unknown { present } => Outcome::Conflict { present },
            known => known,
        }
    }
}

/// The failure of a framework state call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The call is invalid, and retrying will not help. The text names the field and the accepted values.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The call is valid but not possible now, for example during a rolling upgrade of the masters.
    #[error("refused: {0}")]
    Refused(String),
    /// The total size limit, or the team's share of it, is reached. Nothing was written.
    #[error("the framework state is full: {0}")]
    Full(String),
    /// The masters are too old to support framework state.
    #[error("these masters do not support the key-value store for frameworks: {0}")]
    Unsupported(String),
    /// No leader responded in time. Nothing was written.
    #[error("no leading master responded: {0}")]
    Unavailable(String),
    /// The call timed out. The write may have been applied, or may still be.
    #[error("the outcome of the write is unknown: {0}")]
    Unknown(String),
}

impl State {
    /// The default timeout for a call.
    pub const TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a client for a namespace. It connects on first use.
    ///
    /// ```
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// use proffer_sdk::state::State;
    /// use proffer_sdk::testing::FakeMaster;
    ///
    /// let master = FakeMaster::start().await;
    /// let state = State::of(master.masters(), "inventory");
    /// let version = state.put("shelf/1", "apples").await.unwrap();
    /// let entry = state.get("shelf/1").await.unwrap().unwrap();
    /// assert_eq!((&entry.value[..], entry.version), (&b"apples"[..], version));
    /// # });
    /// ```
    pub fn of(masters: Masters, namespace: impl Into<String>) -> Self {
        State {
            leader: Leader::new(masters),
            namespace: namespace.into(),
            timeout: Self::TIMEOUT,
        }
    }

    /// Creates a client for a registered framework's own namespace, which is deleted with the framework.
    ///
    /// ```
    /// use proffer_sdk::state::State;
    ///
    /// let masters = "127.0.0.1:5050".parse().unwrap();
    /// let state = State::for_framework(masters, &proffer_sdk::proto::v1::FrameworkId { value: "f-1".into() });
    /// assert_eq!(state.namespace(), "framework/f-1");
    /// ```
    pub fn for_framework(masters: Masters, framework_id: &FrameworkId) -> Self {
        Self::of(masters, format!("framework/{}", framework_id.value))
    }

    /// Sets the timeout for a call, including the search for the leader.
    ///
    /// ```
    /// use std::time::Duration;
    /// use proffer_sdk::state::State;
    ///
    /// let state = State::of("127.0.0.1:5050".parse().unwrap(), "inventory").timeout(Duration::from_secs(30));
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns true if a master presented a cluster key that does not match the credential, and no leader has responded
    /// since.
    ///
    /// Check it after [`StateError::Unavailable`]: a task's token does not survive a key rotation, so retrying is futile.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) {
    /// if state.get("target").await.is_err() && state.saw_other_key().await {
    ///     eprintln!("the cluster key was rotated");
    /// }
    /// # }
    /// ```
    pub async fn saw_other_key(&self) -> bool {
        self.leader.saw_other_key().await
    }

    /// Returns the namespace.
    ///
    /// ```
    /// # let masters: proffer_sdk::Masters = "127.0.0.1:5050".parse().unwrap();
    /// assert_eq!(proffer_sdk::state::State::of(masters, "inventory").namespace(), "inventory");
    /// ```
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
    /// let target = state.get("target").await?.map(|entry| entry.value);
    /// # Ok(()) }
    /// ```
    pub async fn get(&self, key: impl Into<String>) -> Result<Option<Entry>, StateError> {
        let get = call::Body::Get(wire::Get { key: key.into() });
        match self.read(get).await? {
            answer::Body::Got(got) => Ok(got.entry.map(Entry::from_wire)),
            other => Err(unexpected(&other)),
        }
    }

    /// Writes a key unconditionally, and returns its new version.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
    /// state.put("target", "3").await?;
    /// # Ok(()) }
    /// ```
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<u64, StateError> {
        let answered = self.write(put(key.into(), value.into(), None)).await?;
        match answered.body {
            answer::Body::Done(done) => Ok(done.version),
            other => Err(unexpected(&other)),
        }
    }

    /// Writes a key if it has the given version. Version 0 requires that the key does not exist.
    ///
    /// ```
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let master = proffer_sdk::testing::FakeMaster::start().await;
    /// # let state = proffer_sdk::state::State::of(master.masters(), "doc");
    /// use proffer_sdk::state::Outcome;
    ///
    /// let first = state.put("n", "1").await.unwrap();
    /// assert!(state.compare_and_set("n", first, "2").await.unwrap().is_done());
    /// let late = state.compare_and_set("n", first, "3").await.unwrap();
    /// assert!(matches!(late, Outcome::Conflict { present: Some(entry) } if entry.value == "2"));
    /// # });
    /// ```
    pub async fn compare_and_set(
        &self,
        key: impl Into<String>,
        version: u64,
        value: impl Into<Bytes>,
    ) -> Result<Outcome, StateError> {
        let answered = self.write(put(key.into(), value.into(), Some(version))).await?;
        answered.outcome()
    }

    /// Writes a key if it does not exist.
    ///
    /// ```
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let master = proffer_sdk::testing::FakeMaster::start().await;
    /// # let state = proffer_sdk::state::State::of(master.masters(), "doc");
    /// assert!(state.create("n", "1").await.unwrap().is_done());
    /// assert!(!state.create("n", "2").await.unwrap().is_done());
    /// # });
    /// ```
    pub async fn create(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<Outcome, StateError> {
        self.compare_and_set(key, 0, value).await
    }

    /// Deletes a key unconditionally. A missing key is not an error.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
    /// state.delete("target").await?;
    /// # Ok(()) }
    /// ```
    pub async fn delete(&self, key: impl Into<String>) -> Result<(), StateError> {
        self.write(delete(key.into(), None)).await.map(drop)
    }

    /// Deletes a key if it has the given version.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
    /// if let Some(entry) = state.get("target").await? {
    ///     let outcome = state.compare_and_delete("target", entry.version).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn compare_and_delete(&self, key: impl Into<String>, version: u64) -> Result<Outcome, StateError> {
        let answered = self.write(delete(key.into(), Some(version))).await?;
        answered.outcome()
    }

    /// Returns the entries whose keys start with the prefix, sorted by key. An empty prefix matches all keys.
    ///
    /// Entries are read in pages of at most 4 MiB. Each page is a consistent snapshot, but a list of several pages is
    /// not.
    ///
    /// ```
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let master = proffer_sdk::testing::FakeMaster::start().await;
    /// # let state = proffer_sdk::state::State::of(master.masters(), "doc");
    /// for key in ["task/2", "task/1", "target"] {
    ///     state.put(key, "").await.unwrap();
    /// }
    /// let tasks = state.list("task/").await.unwrap();
    /// assert_eq!(tasks.iter().map(|entry| entry.key.as_str()).collect::<Vec<_>>(), ["task/1", "task/2"]);
    /// # });
    /// ```
    pub async fn list(&self, prefix: impl Into<String>) -> Result<Vec<Entry>, StateError> {
        let entries = self.pages(prefix.into(), false).await?;
        Ok(entries.into_iter().map(Entry::from_wire).collect())
    }

    /// Like [`State::list`], without the values.
    ///
    /// ```no_run
    /// # async fn example(state: proffer_sdk::state::State) -> anyhow::Result<()> {
    /// for key in state.keys("task/").await? {
    ///     println!("{} has version {}", key.name, key.version);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn keys(&self, prefix: impl Into<String>) -> Result<Vec<Key>, StateError> {
        let entries = self.pages(prefix.into(), true).await?;
        let key = |entry: wire::Entry| Key {
            name: entry.key,
            version: entry.version,
        };
        Ok(entries.into_iter().map(key).collect())
    }

    /// Watches the keys that start with the prefix. The watch reports their current values, then every change.
    ///
    /// ```
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let master = proffer_sdk::testing::FakeMaster::start().await;
    /// # let state = proffer_sdk::state::State::of(master.masters(), "doc");
    /// use proffer_sdk::state::Change;
    ///
    /// state.put("target", "3").await.unwrap();
    /// let mut watch = state.watch("");
    /// assert!(matches!(watch.next().await.unwrap(), Change::Put(entry) if entry.value == "3"));
    /// assert_eq!(watch.next().await.unwrap(), Change::Current);
    /// state.delete("target").await.unwrap();
    /// assert!(matches!(watch.next().await.unwrap(), Change::Deleted { key, .. } if key == "target"));
    /// # });
    /// ```
    pub fn watch(&self, prefix: impl Into<String>) -> Watch {
        Watch::new(self.leader.clone(), self.namespace.clone(), prefix.into())
    }

    async fn pages(&self, prefix: String, keys_only: bool) -> Result<Vec<wire::Entry>, StateError> {
        let mut entries: Vec<wire::Entry> = Vec::new();
        loop {
            let list = wire::List {
                prefix: Some(prefix.clone()),
                after: entries.last().map(|entry| entry.key.clone()),
                limit: None,
                keys_only: Some(keys_only),
            };
            let page = match self.read(call::Body::List(list)).await? {
                answer::Body::Listed(page) => page,
                other => return Err(unexpected(&other)),
            };
            let more = page.more && !page.entries.is_empty();
            entries.extend(page.entries);
            if !more {
                return Ok(entries);
            }
        }
    }
}

impl WriteResponse {
    fn outcome(self) -> Result<Outcome, StateError> {
        match self.body {
            answer::Body::Done(done) => Ok(Outcome::Done { version: done.version }),
            answer::Body::Conflict(conflict) => {
                let present = conflict.entry.map(Entry::from_wire);
                Ok(match self.in_doubt {
                    true => Outcome::Unknown { present },
                    false => Outcome::Conflict { present },
                })
            }
            other => Err(unexpected(&other)),
        }
    }
}

impl Entry {
    fn from_wire(entry: wire::Entry) -> Self {
        Entry {
            key: entry.key,
            value: entry.value.unwrap_or_default(),
            version: entry.version,
        }
    }
}

fn put(key: String, value: Bytes, expected_version: Option<u64>) -> call::Body {
    call::Body::Put(wire::Put {
        key,
        value,
        expected_version,
    })
}

fn delete(key: String, expected_version: Option<u64>) -> call::Body {
    call::Body::Delete(wire::Delete { key, expected_version })
}

fn unexpected(answer: &answer::Body) -> StateError {
    StateError::Refused(format!("unexpected response from the master: {answer:?}"))
}
