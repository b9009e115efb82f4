//! A connection to the leading master, shared by calls at the same time, and opened anew where it turns out not to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::batched_calls::CallStream;
use crate::cluster_channel::Line;
use crate::finder::{Failed, Finder};
use crate::masters::Masters;
use crate::state::StateCalls;

/// How long a master that is known to lead may take to answer. One that stands still is noticed sooner, by the keep-alive.
const PATIENCE_WITH_LEADER: Duration = Duration::from_secs(15);

/// Cheap to clone; the clones share the connection.
#[derive(Debug, Clone)]
pub(crate) struct Leader(Arc<Mutex<Search>>);

#[derive(Debug)]
struct Search {
    finder: Finder,
    present: Option<Connection>,
    /// Connections so far.
    opened: u64,
    /// Nobody is asked before.
    not_before: Instant,
    /// Why the last attempts failed since a master led, by the addresses.
    why: BTreeMap<String, String>,
    /// The masters that have refused the credential since one last accepted it.
    denying: BTreeSet<String>,
    /// How many masters are configured.
    configured: usize,
}

/// A connection to a master that leads, for all that is known.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    number: u64,
    pub(crate) address: String,
    pub(crate) line: Line,
    /// For calls about the frameworks' state.
    pub(crate) calls: Arc<CallStream<StateCalls>>,
    /// It has answered as the leader.
    pub(crate) confirmed: bool,
    /// How long it may take to answer.
    pub(crate) answer_timeout: Duration,
}

impl Leader {
    /// Connects when it is needed.
    pub(crate) fn new(masters: Masters) -> Self {
        Leader(Arc::new(Mutex::new(Search {
            configured: masters.addresses().len(),
            denying: BTreeSet::new(),
            finder: Finder::new(masters),
            present: None,
            opened: 0,
            not_before: Instant::now(),
            why: BTreeMap::new(),
        })))
    }

    /// The present connection, or one to the next candidate, waiting for one for as long as it takes. Safe to cancel.
    // Boxed, so that it is compiled here and not in each crate that awaits it.
    pub(crate) fn connection(&self) -> BoxFuture<'_, Connection> {
        Box::pin(async move {
            let mut search = self.0.lock().await;
            if let Some(present) = &search.present {
                return present.clone();
            }
            loop {
                tokio::time::sleep_until(search.not_before).await;
                let address = search.finder.candidate();
                match search.finder.line(&address).await {
                    Ok(line) => {
                        search.opened += 1;
                        let connection = Connection {
                            number: search.opened,
                            address,
                            calls: Arc::new(CallStream::new(StateCalls(line.clone()))),
                            line,
                            confirmed: false,
                            answer_timeout: search.finder.answer_timeout(),
                        };
                        search.present = Some(connection.clone());
                        return connection;
                    }
                    Err(why) => search.failed(&address, Failed::Unreachable, &why),
                }
            }
        })
    }

    /// The master has answered as the leader.
    pub(crate) async fn confirm(&self, connection: &Connection) {
        if connection.confirmed {
            return;
        }
        let mut search = self.0.lock().await;
        search.finder.found(&connection.address);
        search.why.clear();
        search.denying.clear();
        if let Some(present) = &mut search.present
            && present.number == connection.number
        {
            present.confirmed = true;
            present.answer_timeout = PATIENCE_WITH_LEADER;
        }
    }

    /// The connection is of no use any more. Of those who share it only the first to say so is heard.
    pub(crate) async fn failed(&self, connection: &Connection, failed: Failed, why: String) {
        let mut search = self.0.lock().await;
        if search
            .present
            .take_if(|present| present.number == connection.number)
            .is_some()
        {
            tracing::debug!(master = connection.address, ?failed, why, "leaving a master");
            search.failed(&connection.address, failed, &why);
        }
    }

    /// Leaves a master that refuses the credential. Returns whether half of the masters have: a single one may lag behind.
    pub(crate) async fn denied(&self, connection: &Connection, why: String) -> bool {
        self.failed(connection, Failed::NotLeading(None), why).await;
        let mut search = self.0.lock().await;
        search.denying.insert(connection.address.clone());
        search.denying.len() * 2 >= search.configured
    }

    /// What became of the last attempt at each master.
    pub(crate) async fn why(&self) -> String {
        let search = self.0.lock().await;
        let all = search.why.iter().map(|(address, why)| format!("{address}: {why}"));
        match search.why.is_empty() {
            true => "no master answered in time".to_owned(),
            false => all.collect::<Vec<_>>().join("; "),
        }
    }
}

impl Search {
    fn failed(&mut self, address: &str, failed: Failed, why: &str) {
        self.not_before = Instant::now() + self.finder.failed(failed);
        // Some reasons begin with the address.
        let why = why
            .strip_prefix(address)
            .map_or(why, |rest| rest.trim_start_matches([':', ' ']));
        self.why.insert(address.to_owned(), why.to_owned());
    }
}
