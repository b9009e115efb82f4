//! Names of Proffer's own gRPC metadata keys.

/// The cluster that a caller or master belongs to.
pub const CLUSTER: &str = "proffer-cluster";
/// The leader's `host:port`, in the rejection by a master that is not the leader.
pub const LEADER: &str = "proffer-leader";
/// Present in the response to an agent's stream if the master retries unacknowledged status updates. The agent then
/// does not retry them.
pub const RETRIES_UPDATES: &str = "proffer-retries-updates";
