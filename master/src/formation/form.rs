//! The I/O loop that forms a new raft group of masters. It drives the [`Formation`] state machine: polls the other
//! masters, handles their calls and writes the initial configuration to disk.
//!
//! An introduction is the message in which a master reports its member id, address, version and cluster to another
//! master. The founder is the master that creates the cluster, and a `Founding` is the initial configuration that it
//! announces: the cluster id and the members. A blocker is a reason why the group cannot form yet.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::raft::{Founded, Founding, Introduction};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::{Effect, Formation, Input};
use crate::peers::{Dial, reason_of};
use crate::work_directory::{self, WorkDirectory};

/// How often each peer is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How often blockers are logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// A call from another master during formation.
#[derive(Debug)]
pub enum PeerCall {
    /// An introduction.
    Introduced(Introduction),
    /// An announcement that the group is founded.
    Founded {
        founding: Founding,
        /// Receives this master's response. Dropped if the configuration cannot be written.
        reply: oneshot::Sender<Founded>,
    },
}

/// The transport's handle to a master that has no group yet.
#[derive(Debug, Clone)]
pub struct Forming {
    pub introduction: Introduction,
    /// The channel for peer calls, if the master forms a group with `--peers`.
    pub peer_calls: Option<mpsc::Sender<PeerCall>>,
    /// The current blockers, for display.
    pub blocker_messages: watch::Receiver<Vec<String>>,
}

/// Waits until the group is formed and durable on this master. Returns the initial configuration, and true if this
/// master founded the group.
///
/// # Errors
/// The work directory cannot be written.
pub async fn form(
    mut directory: WorkDirectory,
    mut formation: Formation,
    dial: Dial,
    mut peer_calls: mpsc::Receiver<PeerCall>,
    blocker_messages: watch::Sender<Vec<String>>,
) -> Result<(WorkDirectory, Founding, bool), work_directory::Error> {
    let (input_sender, mut inputs) = mpsc::channel(64);
    let mut pollers = JoinSet::new();
    for peer in formation.others() {
        let poll_peer = poll_peer(
            dial.clone(),
            peer.clone(),
            formation.introduction(),
            input_sender.clone(),
        );
        pollers.spawn(poll_peer);
    }
    let mut replies = BTreeMap::new();
    let mut last_ticket = 0;
    let mut reminder = tokio::time::interval(REMINDER_INTERVAL);
    loop {
        let input = tokio::select! {
            biased;
            _ = reminder.tick() => Input::Remind,
            Some(input) = inputs.recv() => input,
            Some(call) = peer_calls.recv() => match call {
                PeerCall::Introduced(introduction) => Input::Introduced { dialed: None, introduction },
                PeerCall::Founded { founding, reply } => {
                    last_ticket += 1;
                    replies.insert(last_ticket, reply);
                    Input::Founding { founding, ticket: last_ticket }
                }
            },
        };
        let mut effects = Vec::new();
        let mut formed = None;
        formation.step(input, &mut effects);
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                match effect {
                    Effect::Write(founding) => {
                        let Founding {
                            cluster_id,
                            cluster,
                            members,
                            ..
                        } = founding;
                        directory = write(directory, move |directory| {
                            directory.found(&cluster_id, &cluster, &members)
                        })
                        .await?;
                        formation.step(Input::Written, &mut effects);
                    }
                    Effect::Reply { ticket, rejection } => send_reply(replies.remove(&ticket), rejection),
                    Effect::Report(blocker) if blocker.is_error() => tracing::error!("{blocker}"),
                    Effect::Report(blocker) => tracing::info!("{blocker}"),
                    Effect::Formed { founding, founder } => formed = Some((founding, founder)),
                }
            }
        }
        if let Some((founding, founder)) = formed {
            let (cluster_id, members) = (&founding.cluster_id, founding.members.len());
            tracing::info!(cluster_id, members, founder, "formed the group of masters");
            return Ok((directory, founding, founder));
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

fn send_reply(reply: Option<oneshot::Sender<Founded>>, rejection: Option<String>) {
    if let Some(rejection) = &rejection {
        tracing::error!(
            refusal = rejection,
            "rejected another master's initial group configuration"
        );
    }
    if let Some(reply) = reply {
        // The caller retries.
        let _ = reply.send(Founded { refusal: rejection });
    }
}

/// Polls one peer for its introduction.
async fn poll_peer(dial: Dial, peer: String, introduction: Introduction, input_sender: mpsc::Sender<Input>) {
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
                match tokio::time::timeout(REQUEST_TIMEOUT, connection.introduce(introduction.clone())).await {
                    Ok(Ok(answer)) => Input::Introduced {
                        dialed,
                        introduction: answer.into_inner(),
                    },
                    Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => Input::Foreign {
                        peer: peer.clone(),
                        answer: status.message().to_owned(),
                    },
                    failed => {
                        let problem = match failed {
                            Ok(Err(status)) => reason_of(&status),
                            _ => "the introduction request timed out".to_owned(),
                        };
                        tracing::debug!(peer, problem, "failed to get a peer's introduction");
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

/// Announces the founded group to one master. There is no retry, because that master keeps sending introductions, and
/// each one triggers another announcement.
///
/// # Errors
/// The master is unreachable or rejects the announcement.
pub async fn announce(dial: &Dial, address: &str, founding: Founding) -> Result<(), String> {
    let mut client = dial.connect(address).await?;
    let call = tokio::time::timeout(2 * REQUEST_TIMEOUT, client.found(founding));
    let answer = call
        .await
        .map_err(|_| "the announcement of the new group timed out".to_owned())?;
    let answer = answer.map_err(|status| reason_of(&status))?.into_inner();
    answer.refusal.map_or(Ok(()), Err)
}
