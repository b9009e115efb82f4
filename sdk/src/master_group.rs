//! A client that lists and changes the members of the master group, the masters that replicate the cluster's state.

use std::time::Duration;

use proffer_http::leader_search::MasterFailure;
use proffer_proto::api::backups_client::BackupsClient;
use proffer_proto::api::masters_client::MastersClient;
use proffer_proto::masters::{
    AddMaster, GroupChanged, ListMasters, MastersList, RemoveMaster, TakeBackup, TransferLeadership,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Response, Status};

use crate::calls::is_denial;
use crate::cluster_channel::MasterChannel;
use crate::leader_connection::{Connection, Leader};
use crate::masters::{Masters, leader_of};

/// How long to wait for one master to return its member list.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists, adds and removes masters, and transfers leadership.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::operator::GroupClient;
///
/// let mut group = GroupClient::new("10.0.0.1:5050,10.0.0.2:5050,10.0.0.3:5050".parse()?);
/// for master in group.list().await?.masters {
///     println!("{} at {} leads: {}", master.id, master.address, master.leads);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct GroupClient {
    masters: Masters,
    leader: Leader,
    timeout: Duration,
    change_timeout: Duration,
}

/// The failure of a [`GroupClient`] call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The call is invalid or not permitted. The text says what is accepted.
    #[error("the masters rejected the membership request: {0}")]
    Rejected(String),
    /// The call is valid, but the group's current state does not allow it.
    #[error("the master group cannot serve the request in its current state: {0}")]
    Refused(String),
    /// The change may have been applied, or may still be. Check with [`GroupClient::list`].
    #[error("the outcome of the membership change is unknown: {0}")]
    Uncertain(String),
    /// No master responded, or there is no leader. Nothing was changed.
    #[error("no master responded: {0}")]
    Unavailable(String),
}

#[derive(Debug, Clone)]
enum Change {
    Add(AddMaster),
    Remove(RemoveMaster),
    Transfer(TransferLeadership),
}

impl GroupClient {
    /// The default timeout for finding the leader.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
    /// The default timeout for a membership change.
    pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

    /// Creates a client that connects on first use.
    pub fn new(masters: Masters) -> Self {
        GroupClient {
            leader: Leader::new(masters.clone()),
            masters,
            timeout: Self::TIMEOUT,
            change_timeout: Self::CHANGE_TIMEOUT,
        }
    }

    /// Sets the timeout for finding a master.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long to wait for a change that the leader has started.
    pub fn change_timeout(mut self, change_timeout: Duration) -> Self {
        self.change_timeout = change_timeout;
        self
    }

    /// Returns the leader's view of the group, or a follower's if no leader responds.
    pub async fn list(&mut self) -> Result<MastersList, GroupError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let (best, failure) = query_all(&self.masters, &self.masters.known_addresses()).await;
            let Some(mut best) = best else {
                if matches!(failure, GroupError::Rejected(_)) || Instant::now() >= deadline {
                    return Err(failure);
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let leader = best
                .leader
                .and_then(|id| best.masters.iter().find(|master| master.id == id));
            // Only the leader knows which members are reachable. Ask it directly, because it may not be among the
            // configured addresses.
            if let Some(leader) = leader
                && best.masters.iter().all(|master| master.reachable.is_none())
            {
                let addresses = [leader.address.clone()];
                let leader_view = query_all(&self.masters, &addresses)
                    .await
                    .0
                    .filter(|leader_view| leader_view.term >= best.term);
                best = leader_view.unwrap_or(best);
            }
            return Ok(best);
        }
    }

    /// Promotes a learner to voter, optionally replacing another member. Masters are given as `host:port` or by id.
    /// Returns once the change is committed.
    ///
    /// ```no_run
    /// # async fn example(mut group: proffer_sdk::operator::GroupClient) -> anyhow::Result<()> {
    /// group.add("10.0.0.4:5050", Some("10.0.0.1:5050")).await?;
    /// # Ok(()) }
    /// ```
    pub async fn add(&mut self, master: &str, replaces: Option<&str>) -> Result<MastersList, GroupError> {
        let add = AddMaster {
            master: master.to_owned(),
            replaces: replaces.map(str::to_owned),
        };
        self.change(Change::Add(add)).await
    }

    /// Removes a member, given as `host:port` or by id. Returns once the change is committed.
    ///
    /// ```no_run
    /// # async fn example(mut group: proffer_sdk::operator::GroupClient) -> anyhow::Result<()> {
    /// group.remove("10.0.0.1:5050").await?;
    /// # Ok(()) }
    /// ```
    pub async fn remove(&mut self, master: &str) -> Result<MastersList, GroupError> {
        let master = master.to_owned();
        self.change(Change::Remove(RemoveMaster { master })).await
    }

    /// Transfers leadership to the given voter, or to one that the leader chooses. Returns once another master leads.
    ///
    /// ```no_run
    /// # async fn example(mut group: proffer_sdk::operator::GroupClient) -> anyhow::Result<()> {
    /// group.transfer(None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn transfer(&mut self, to: Option<&str>) -> Result<MastersList, GroupError> {
        let to = to.map(str::to_owned);
        self.change(Change::Transfer(TransferLeadership { to })).await
    }

    /// Takes a backup of the leader's current state, in the file format of `proffer masters restore`.
    ///
    /// ```no_run
    /// # async fn example(mut group: proffer_sdk::operator::GroupClient) -> anyhow::Result<()> {
    /// std::fs::write("masters.backup", group.backup().await?)?;
    /// # Ok(()) }
    /// ```
    pub async fn backup(&mut self) -> Result<Vec<u8>, GroupError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let Ok(connection) = timeout_at(deadline, self.leader.connection()).await else {
                return Err(GroupError::Unavailable(self.leader.failure_summary().await));
            };
            let status = match timeout(self.change_timeout, take_backup(&connection)).await {
                Ok(Ok(file)) => {
                    self.leader.confirm(&connection).await;
                    return Ok(file);
                }
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    return Err(GroupError::Refused(
                        "these masters are too old to support backups".into(),
                    ));
                }
                Ok(Err(status)) if is_denial(&status) => return Err(GroupError::Rejected(status.message().to_owned())),
                Ok(Err(status)) => status,
                Err(_) => {
                    let text = format!("the backup timed out after {} s", self.change_timeout.as_secs());
                    return Err(GroupError::Unavailable(text));
                }
            };
            let failed = MasterFailure::NotLeader(leader_of(&status));
            self.leader
                .failed(&connection, failed, status.message().to_owned())
                .await;
        }
    }

    /// A follower's rejection changes nothing, so the next master is tried. Once a leader has the request, a lost
    /// response makes the outcome uncertain.
    async fn change(&mut self, change: Change) -> Result<MastersList, GroupError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let Ok(connection) = timeout_at(deadline, self.leader.connection()).await else {
                return Err(GroupError::Unavailable(self.leader.failure_summary().await));
            };
            // A master that is shutting down accepts connections but does not respond. Probe it first, to avoid an
            // uncertain outcome.
            if let Err(GroupError::Unavailable(failure)) = list(&connection.address, connection.channel.clone()).await {
                self.leader
                    .failed(&connection, MasterFailure::NotLeader(None), failure)
                    .await;
                continue;
            }
            let Ok(result) = timeout(self.change_timeout, submit(&connection, change.clone())).await else {
                let text = format!("no response within {} s", self.change_timeout.as_secs());
                return Err(GroupError::Uncertain(text));
            };
            let status = match result {
                Ok(changed) => {
                    self.leader.confirm(&connection).await;
                    return Ok(changed.into_inner().masters);
                }
                Err(status) => status,
            };
            let text = status.message().to_owned();
            match status.code() {
                Code::Unavailable if std::error::Error::source(&status).is_none() => {
                    let failed = MasterFailure::NotLeader(leader_of(&status));
                    self.leader.failed(&connection, failed, text).await;
                }
                Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied => {
                    return Err(GroupError::Rejected(text));
                }
                Code::FailedPrecondition => return Err(GroupError::Refused(text)),
                Code::Unimplemented => {
                    return Err(GroupError::Refused(
                        "these masters do not support membership changes".into(),
                    ));
                }
                _ => return Err(GroupError::Uncertain(text)),
            }
        }
    }
}

async fn take_backup(connection: &Connection) -> Result<Vec<u8>, Status> {
    let mut client = BackupsClient::new(connection.channel.clone());
    let mut chunks = client.take(TakeBackup {}).await?.into_inner();
    let mut file = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        file.extend_from_slice(&chunk.data);
    }
    Ok(file)
}

async fn submit(connection: &Connection, change: Change) -> Result<Response<GroupChanged>, Status> {
    let mut client = MastersClient::new(connection.channel.clone());
    match change {
        Change::Add(add) => client.add(add).await,
        Change::Remove(remove) => client.remove(remove).await,
        Change::Transfer(transfer) => client.transfer(transfer).await,
    }
}

/// Queries all addresses. Returns the newest list, and the error to report if there is none. A rejection takes
/// precedence over a timeout.
async fn query_all(masters: &Masters, addresses: &[String]) -> (Option<MastersList>, GroupError) {
    let mut queries: JoinSet<_> = addresses
        .iter()
        .map(|address| query(masters.clone(), address.clone()))
        .collect();
    let (mut best, mut failure) = (None, GroupError::Unavailable("no master responded in time".to_owned()));
    while let Some(result) = queries.join_next().await {
        match result {
            Ok(Ok(list)) => best = Some(newer(best, list)),
            Ok(Err(error)) if !matches!(failure, GroupError::Rejected(_)) => failure = error,
            Ok(Err(_)) | Err(_) => {}
        }
    }
    (best, failure)
}

async fn query(masters: Masters, address: String) -> Result<MastersList, GroupError> {
    let channel = masters.open_channel(&address, LIST_TIMEOUT).await;
    list(
        &address,
        channel.map_err(|error| GroupError::Unavailable(error.reason))?,
    )
    .await
}

async fn list(address: &str, channel: MasterChannel) -> Result<MastersList, GroupError> {
    let mut client = MastersClient::new(channel);
    match timeout(LIST_TIMEOUT, client.list(ListMasters {})).await {
        Ok(Ok(listed)) => Ok(listed.into_inner()),
        Ok(Err(status)) if is_denial(&status) => Err(GroupError::Rejected(status.message().to_owned())),
        Ok(Err(status)) => Err(GroupError::Unavailable(format!("{address}: {}", status.message()))),
        Err(_) => Err(GroupError::Unavailable(format!("the request to {address} timed out"))),
    }
}

/// Prefers the later term, and within a term the leader's view.
fn newer(best: Option<MastersList>, other: MastersList) -> MastersList {
    let freshness = |list: &MastersList| {
        let leads = list.masters.iter().any(|master| master.reachable.is_some());
        (list.term, leads, list.leader.is_some())
    };
    match best {
        Some(best) if freshness(&best) >= freshness(&other) => best,
        _ => other,
    }
}
