//! The I/O loop that bootstraps a new raft group of masters, by driving the [`Formation`] state machine.
//!
//! The masters exchange handshakes until all are reachable and their settings match. One of them, the coordinator, then
//! announces the initial configuration (the cluster id and the members), which each master persists. A blocker is a
//! reason why the group cannot form yet.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::raft::{
    Founded as AnnouncementResponse, Founding as InitialConfig, Introduction as Handshake,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::{Effect, Formation, Input};
use crate::peers::{Dial, reason_of};
use crate::work_directory::{self, WorkDirectory};

/// How often each peer is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How often blockers are logged again.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A call from another master during formation.
#[derive(Debug)]
pub enum PeerCall {
    Handshake(Handshake),
    /// An announcement of the initial configuration.
    Announcement {
        config: InitialConfig,
        /// Receives this master's response. Dropped if the configuration cannot be written.
        reply: oneshot::Sender<AnnouncementResponse>,
    },
}

/// The transport's handle to a master that has no group yet.
#[derive(Debug, Clone)]
pub struct BootstrapHandle {
    pub handshake: Handshake,
    /// The channel for peer calls, if the master forms a group with `--peers`.
    pub peer_calls: Option<mpsc::Sender<PeerCall>>,
    /// Receives the address of each master of a formed group that makes contact, if this master listens for one.
    pub group_contacts: Option<mpsc::Sender<String>>,
    /// The current blockers, for display.
    pub blocker_messages: watch::Receiver<Vec<String>>,
}

/// Waits until the group is formed and durable on this master. On the coordinator, also returns the initial
/// configuration, which the caller must announce.
///
/// # Errors
/// The work directory cannot be written.
pub async fn form(
    mut directory: WorkDirectory,
    mut formation: Formation,
    dial: Dial,
    mut peer_calls: mpsc::Receiver<PeerCall>,
    blocker_messages: watch::Sender<Vec<String>>,
) -> Result<(WorkDirectory, Option<InitialConfig>), work_directory::Error> {
    let (input_sender, mut inputs) = mpsc::channel(64);
    let mut pollers = JoinSet::new();
    for peer in formation.others() {
        let poll_peer = poll_peer(dial.clone(), peer.clone(), formation.handshake(), input_sender.clone());
        pollers.spawn(poll_peer);
    }
    let mut replies = BTreeMap::new();
    let mut last_request_id = 0;
    let mut report_timer = tokio::time::interval(REPORT_INTERVAL);
    loop {
        let input = tokio::select! {
            biased;
            _ = report_timer.tick() => Input::ReportTimer,
            Some(input) = inputs.recv() => input,
            Some(call) = peer_calls.recv() => match call {
                PeerCall::Handshake(handshake) => Input::Handshake { dialed: None, handshake },
                PeerCall::Announcement { config, reply } => {
                    last_request_id += 1;
                    replies.insert(last_request_id, reply);
                    Input::Announcement { config, request_id: last_request_id }
                }
            },
        };
        let mut effects = Vec::new();
        let mut formed = None;
        formation.step(input, &mut effects);
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                match effect {
                    Effect::Persist(config) => {
                        let InitialConfig {
                            cluster_id,
                            cluster,
                            members,
                            ..
                        } = config;
                        directory = write(directory, move |directory| {
                            directory.bootstrap(&cluster_id, &cluster, &members)
                        })
                        .await?;
                        formation.step(Input::Persisted, &mut effects);
                    }
                    Effect::Reply { request_id, rejection } => send_reply(replies.remove(&request_id), rejection),
                    Effect::Report(blocker) if blocker.is_error() => tracing::error!("{blocker}"),
                    Effect::Report(blocker) => tracing::info!("{blocker}"),
                    Effect::Formed { config, is_coordinator } => formed = Some((config, is_coordinator)),
                }
            }
        }
        if let Some((config, is_coordinator)) = formed {
            let (cluster_id, members) = (&config.cluster_id, config.members.len());
            tracing::info!(
                cluster_id,
                members,
                founder = is_coordinator,
                "formed the group of masters"
            );
            return Ok((directory, is_coordinator.then_some(config)));
        }
        let texts = formation.blockers().iter().map(ToString::to_string).collect();
        blocker_messages.send_if_modified(|current| {
            let changed = *current != texts;
            *current = texts;
            changed
        });
    }
}

/// Changes the work directory on a blocking thread.
pub(super) async fn write(
    mut directory: WorkDirectory,
    change: impl FnOnce(&mut WorkDirectory) -> Result<(), work_directory::Error> + Send + 'static,
) -> Result<WorkDirectory, work_directory::Error> {
    let writing = tokio::task::spawn_blocking(move || change(&mut directory).map(|()| directory));
    match writing.await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

fn send_reply(reply: Option<oneshot::Sender<AnnouncementResponse>>, rejection: Option<String>) {
    if let Some(rejection) = &rejection {
        tracing::error!(
            refusal = rejection,
            "rejected another master's initial group configuration"
        );
    }
    if let Some(reply) = reply {
        // The caller retries.
        let _ = reply.send(AnnouncementResponse { refusal: rejection });
    }
}

/// Polls one peer for its handshake.
async fn poll_peer(dial: Dial, peer: String, handshake: Handshake, input_sender: mpsc::Sender<Input>) {
    let mut client = None;
    loop {
        if client.is_none() {
            client = match dial.connect(&peer).await {
                // Masters with different keys fail the TLS handshake, so only plaintext can reveal the mismatch.
                Err(_) => dial.without_tls().connect(&peer).await.ok(),
                connected => connected.ok(),
            };
        }
        let dialed = Some(peer.clone());
        let input = match &mut client {
            None => Input::Unreachable { peer: peer.clone() },
            Some(connection) => {
                match tokio::time::timeout(REQUEST_TIMEOUT, connection.introduce(handshake.clone())).await {
                    Ok(Ok(response)) => Input::Handshake {
                        dialed,
                        handshake: response.into_inner(),
                    },
                    Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => Input::OtherCluster {
                        peer: peer.clone(),
                        rejection: status.message().to_owned(),
                    },
                    failed => {
                        let problem = match failed {
                            Ok(Err(status)) => reason_of(&status),
                            _ => "the handshake timed out".to_owned(),
                        };
                        tracing::debug!(peer, problem, "handshake with a peer failed");
                        client = None;
                        Input::Unreachable { peer: peer.clone() }
                    }
                }
            }
        };
        if input_sender.send(input).await.is_err() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Announces the new group to one master. There is no retry, because that master keeps sending handshakes, and
/// each one triggers another announcement.
///
/// # Errors
/// The master is unreachable or rejects the announcement.
pub async fn announce(dial: &Dial, address: &str, config: InitialConfig) -> Result<(), String> {
    let mut client = dial.connect(address).await?;
    let call = tokio::time::timeout(2 * REQUEST_TIMEOUT, client.found(config));
    let response = call
        .await
        .map_err(|_| "the announcement of the new group timed out".to_owned())?;
    let response = response.map_err(|status| reason_of(&status))?.into_inner();
    response.refusal.map_or(Ok(()), Err)
}
