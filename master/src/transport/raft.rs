//! The gRPC `Raft` service of a master that belongs to a cluster.
//!
//! Besides raft messages, it handles `Introduce` (the handshake between masters) and `Found` (the announcement of the
//! initial group configuration). An initial member that missed the announcement gets it again after its next handshake.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use proffer_identity::Machine;
use proffer_proto::internal::api::raft_server::Raft;
use proffer_proto::internal::raft::{
    Envelope, Founded as AnnouncementResponse, Founding as InitialConfig, Introduction as Handshake, JoinAnswer,
    JoinRequest, SnapshotPiece, StreamEnd,
};
use proffer_proto::internal::registry::Member;
use tonic::{Request, Response, Status, Streaming};

use super::client_certificate::machine;
use super::status;
use crate::config::host_and_port;
use crate::driver::{self, Handle};
use crate::formation::{self, RivalGroup};
use crate::peers::PROTOCOL;
use crate::peers::{Dial, Incoming};
use crate::work_directory::AUTHENTICATION_LEVEL;

/// The initial members of the group. Announces the new cluster to those members that do not know it yet.
#[derive(Debug, Clone)]
pub struct InitialMembers {
    members: Arc<[Member]>,
    dial: Dial,
    in_flight: Arc<Mutex<BTreeSet<u64>>>,
}

impl InitialMembers {
    /// Creates the set. `members` is empty unless this master was one of several initial members.
    pub fn new(members: Vec<Member>, dial: Dial) -> Self {
        Self {
            members: members.into(),
            dial,
            in_flight: Arc::default(),
        }
    }

    /// Announces the new cluster to a member, unless an announcement is in flight.
    pub fn announce(&self, id: u64, address: String, cluster_id: String, cluster: String) {
        let in_flight = || self.in_flight.lock();
        if !in_flight().insert(id) {
            return;
        }
        let config = InitialConfig {
            protocol: PROTOCOL,
            cluster_id,
            cluster,
            members: self.members.to_vec(),
        };
        let initial_members = self.clone();
        tokio::spawn(async move {
            match formation::announce(&initial_members.dial, &address, config).await {
                Ok(()) => tracing::info!(
                    member = id,
                    address,
                    "sent the initial raft group configuration to another master"
                ),
                // No retry is needed: the member keeps sending handshakes, and each triggers another announcement.
                Err(reason) => tracing::warn!(
                    member = id,
                    address,
                    reason,
                    "failed to send the initial raft group configuration to another master"
                ),
            }
            initial_members.in_flight.lock().remove(&id);
        });
    }

    /// Returns the initial members except this master.
    pub fn others(&self, me: u64) -> Vec<(u64, String)> {
        let others = self.members.iter().filter(|member| member.id != me);
        others.map(|member| (member.id, member.address.clone())).collect()
    }

    fn contains(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }
}

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    pub(super) incoming: Incoming,
    pub(super) initial_members: InitialMembers,
    pub(super) rival_group: RivalGroup,
}

impl Service {
    /// Handles the handshake of a master that has no cluster yet.
    fn handle_unformed_peer(&self, peer: &Handshake) -> Result<Handshake, Status> {
        let me = self.incoming.me();
        if !self.initial_members.contains(peer.member) {
            return Err(Status::failed_precondition(format!(
                "this master belongs to cluster {} ({}), and member {} at {} is not part of it: its work \
                 directory is new. To add it, start it with --join={} instead of --peers. If it was a member \
                 before it lost its work directory, also remove the old member with `proffer masters rm MASTER`",
                me.cluster_id, me.cluster, peer.member, peer.address, me.address
            )));
        }
        let (cluster_id, cluster) = (me.cluster_id.clone(), me.cluster.clone());
        self.initial_members
            .announce(peer.member, peer.address.clone(), cluster_id, cluster);
        Ok(me.handshake(self.handle.leader()))
    }
}

#[tonic::async_trait]
impl Raft for Service {
    async fn deliver(&self, request: Request<Streaming<Envelope>>) -> Result<Response<StreamEnd>, Status> {
        let has_key = matches!(machine(&request), Some(Machine::Master { .. }));
        let envelopes = request.into_inner().inspect_ok(|envelope| {
            let is_rival = has_key && envelope.cluster_id != self.incoming.me().cluster_id;
            if is_rival && self.handle.watch_masters().borrow().len() == 1 {
                self.rival_group.record_contact(&envelope.from_address);
            }
        });
        self.incoming.deliver(envelopes).await.map(Response::new)
    }

    async fn send_snapshot(&self, request: Request<Streaming<SnapshotPiece>>) -> Result<Response<StreamEnd>, Status> {
        self.incoming.snapshot(request.into_inner()).await.map(Response::new)
    }

    async fn introduce(&self, request: Request<Handshake>) -> Result<Response<Handshake>, Status> {
        let machine = machine(&request).cloned();
        let peer = cap_unproven_level(request.into_inner(), machine);
        check(&peer)?;
        let me = self.incoming.me();
        match &peer.cluster_id {
            None => return self.handle_unformed_peer(&peer).map(Response::new),
            Some(theirs) if *theirs == me.cluster_id => {
                let recorded = self.incoming.record_address(peer.member, &peer.address);
                recorded.map_err(Status::failed_precondition)?;
            }
            Some(theirs) => {
                self.incoming.log_foreign_master(&peer.address, theirs);
                let text = format!("this master belongs to cluster {}, not {theirs}", me.cluster_id);
                return Err(Status::failed_precondition(text));
            }
        }
        let request = |reply| driver::Request::Handshake { peer, reply };
        let response = status::send(&self.handle, request).await?;
        Ok(Response::new(response))
    }

    async fn found(&self, request: Request<InitialConfig>) -> Result<Response<AnnouncementResponse>, Status> {
        let config = request.into_inner();
        let me = self.incoming.me();
        let rejection = if config.cluster_id == me.cluster_id {
            formation::check(&config, me.member).err()
        } else {
            Some(format!("this master belongs to cluster {}", me.cluster_id))
        };
        Ok(Response::new(AnnouncementResponse { refusal: rejection }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        let machine = machine(&request).cloned();
        let new_member = cap_unproven_level(request.into_inner().newcomer, machine);
        check(&new_member)?;
        let request = |reply| driver::Request::Join { new_member, reply };
        let response = status::send(&self.handle, request).await?;
        Ok(Response::new(response))
    }
}

/// Caps the level (registry format version) that a peer reports, unless the peer's certificate proves that it has the
/// cluster key. The levels with authentication require that key.
fn cap_unproven_level(peer: Handshake, machine: Option<Machine>) -> Handshake {
    match machine {
        Some(Machine::Master { member }) if member == peer.member => peer,
        _ => Handshake {
            level: peer.level.min(AUTHENTICATION_LEVEL - 1),
            ..peer
        },
    }
}

/// Validates a handshake.
pub(super) fn check(peer: &Handshake) -> Result<(), Status> {
    if peer.protocol != PROTOCOL {
        return Err(Status::invalid_argument(format!(
            "protocol: version {} is not supported; accepted: {PROTOCOL}",
            peer.protocol
        )));
    }
    if peer.member == 0 {
        return Err(Status::invalid_argument("member: 0 is not a valid id"));
    }
    host_and_port(&peer.address).map_err(|accepted| Status::invalid_argument(format!("address: {accepted}")))?;
    Ok(())
}
