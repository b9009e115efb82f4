//! Failpoints for connecting and disconnecting containers: named points at which a test can crash the agent (see
//! `proffer_faults`). An attachment is one network of one container, and a plugin is a CNI plugin.

proffer_faults::failpoints! {
    /// An attachment was recorded, either before it is set up or with the plugins' result.
    RECORDED = "network-noted";
    /// The link to the default network exists, but no host port is forwarded yet.
    LINKED = "network-linked";
    /// A plugin is running.
    PLUGIN_STARTED = "network-plugin-started";
    /// A plugin has finished ADD or DEL, and the result is not recorded yet.
    PLUGIN_FINISHED = "network-plugin-ended";
    /// All networks are connected, but the result has not been returned to the caller.
    JOINED = "network-joined";
    /// A terminated container is still connected to all its networks.
    DISCONNECTING = "network-leaving";
    /// A network is disconnected, but is still in the record.
    DISCONNECTED = "network-left";
    /// All networks are disconnected and the files are removed, but the record remains.
    FILES_REMOVED = "network-files-removed";
}
