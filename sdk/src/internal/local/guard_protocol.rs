//! The messages between a test and the *guard* of its cluster: the process `proffer guard-cluster`.
//!
//! The guard creates the cluster's directory, and prints one line. When its standard input closes, as it does when the
//! test dies, it removes the cluster. Test and guard may be of different versions, so these values must not change.

/// The variable that marks the masters, agents and schedulers of a cluster. Its value is the cluster's directory.
pub const MARKER_VARIABLE: &str = "PROFFER_LOCAL_CLUSTER";
/// The guard's line if it has the privileges of the host's root.
pub const READY: &str = "ready";
/// The guard's line otherwise.
pub const READY_ROOTLESS: &str = "ready rootless";
/// The line with which the test asks the guard to keep the directory.
pub const KEEP: &str = "keep";
