//! The agent's failpoints: named points at which a test can crash the process. See `proffer_faults`.

proffer_faults::failpoints! {
    /// Records are about to be appended to the journal.
    JOURNAL_BEFORE_WRITE = "journal-before-write";
    /// Records are in the journal and not synced.
    JOURNAL_WRITTEN = "journal-written";
    /// Records are durable, and no effect has been executed yet.
    JOURNAL_SYNCED = "journal-synced";
    /// A compacted journal is durable under its temporary name.
    JOURNAL_BEFORE_RENAME = "journal-before-rename";
    /// A compacted journal was renamed into place.
    JOURNAL_RENAMED = "journal-renamed";
    /// A container is prepared and its task is in the journal, but its process has not been requested yet.
    LAUNCH_BEFORE_ORDER = "launch-before-order";
    /// A task's program is running, and the agent's state machine has not been notified yet.
    LAUNCHED = "launched";
    /// A container has exited, and the agent's state machine has not been notified yet.
    EXITED = "exited";
    /// The acknowledgement of a status update has arrived and is not in the journal yet.
    ACKNOWLEDGED = "acknowledged";
    /// The cgroups of an exited container are removed, but not its state files.
    RELEASE_BEFORE_RECORDS = "release-before-records";
    /// An old sandbox is about to be removed.
    SANDBOX_BEFORE_REMOVAL = "sandbox-before-removal";
    /// An old sandbox is removed, but not its parents.
    SANDBOX_REMOVED = "sandbox-removed";
}
