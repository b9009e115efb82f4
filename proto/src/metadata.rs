//! Names of Proffer's own gRPC metadata keys.

/// The cluster that a caller or master belongs to.
pub const CLUSTER: &str = "proffer-cluster";
/// The leader's `host:port`, in the rejection by a master that is not the leader.
pub const LEADER: &str = "proffer-leader";
