//! The places at which tests make an agent fail while containers join and leave networks; see `proffer_faults`.

proffer_faults::failpoints! {
    /// A network that a container is about to join is on disk, and nothing of it is made; or what plugins made is on disk.
    NOTED = "network-noted";
    /// A container has its link to the default network, and no host port leads to it.
    LINKED = "network-linked";
    /// A plugin runs.
    PLUGIN_STARTED = "network-plugin-started";
    /// A plugin has connected a container, or disconnected it, and nothing on disk says so.
    PLUGIN_ENDED = "network-plugin-ended";
    /// A container is in all of its networks, and nobody was told.
    JOINED = "network-joined";
    /// A container has ended, and is in all of its networks.
    LEAVING = "network-leaving";
    /// A container has left a network, and its record says that it is there.
    LEFT = "network-left";
    /// A container has left all networks. Its files are gone, and its record is there.
    FILES_REMOVED = "network-files-removed";
}
