//! The reasons why a group of masters cannot form yet, with their messages.
//!
//! A new group of masters forms only when every master in `--peers` is reachable and has a matching configuration. In
//! the fields, `peer` is the other master's address, `theirs` is its value, and `ours` is this master's.

use crate::peers::PROTOCOL;

/// A reason why the group is not formed yet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Blocker {
    #[error("waiting for the master at {peer}, which is not reachable yet")]
    Unreachable { peer: String },
    #[error("the master at {peer} was started with --peers {}, but this master with --peers {}: all masters need \
         the same list", theirs.join(","), ours.join(","))]
    PeerListMismatch {
        peer: String,
        theirs: Vec<String>,
        ours: Vec<String>,
    },
    #[error(
        "the master at {peer} was started with --cluster {theirs}, but this master with --cluster {ours}: all \
         masters need the same name"
    )]
    ClusterNameMismatch { peer: String, theirs: String, ours: String },
    /// A master has a different `cluster.key`, or only one of the two has a key.
    #[error(
        "the master at {peer} has {}: copy the same key file to each master's work directory",
        key_mismatch(*theirs, *ours)
    )]
    KeyMismatch {
        peer: String,
        /// True if it has a key.
        theirs: bool,
        /// True if this master has a key.
        ours: bool,
    },
    /// A peer advertises an address other than the one in the peer list.
    #[error(
        "the master at {peer} advertises the address {advertised}: --peers must list each master by its \
         --advertise address"
    )]
    AddressMismatch {
        /// The address in the list.
        peer: String,
        /// The address that it advertises.
        advertised: String,
    },
    #[error(
        "the masters at {peer} and {other} have the same id {member}, so one has a copy of the other's \
         work directory: empty one of the two"
    )]
    DuplicateId {
        /// The address of one master.
        peer: String,
        /// The address of the other.
        other: String,
        member: u64,
    },
    #[error(
        "the master at {peer} uses peer protocol version {theirs}, but this master uses version {}: run the same \
         release on both",
        PROTOCOL
    )]
    ProtocolMismatch { peer: String, theirs: u32 },
    /// A peer already belongs to a cluster, and may still confirm that this master is a member.
    #[error(
        "the master at {peer} belongs to cluster {cluster_id}, and has not yet confirmed that this \
         master is a member"
    )]
    AwaitingAnnouncement { peer: String, cluster_id: String },
    /// A peer belongs to a different cluster.
    #[error("the master at {peer} rejected the handshake: {rejection}")]
    OtherCluster {
        peer: String,
        /// Its error message.
        rejection: String,
    },
}

impl Blocker {
    /// Returns true if an operator must intervene.
    pub fn is_error(&self) -> bool {
        !matches!(self, Self::Unreachable { .. } | Self::AwaitingAnnouncement { .. })
    }
}

fn key_mismatch(theirs: bool, ours: bool) -> &'static str {
    match (theirs, ours) {
        (true, false) => "a `cluster.key`, but this master has none",
        (false, _) => "no `cluster.key`, but this master has one",
        (true, true) => "a different `cluster.key` from this one",
    }
}
