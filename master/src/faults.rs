//! The master's failpoints: named points at which a test can crash the process. See `proffer_faults`.
//!
//! In the names, "keeper" is the thread that writes the registry cache, "begin" is the bootstrap of a new group, and
//! "forgotten" means that a member's record is removed from the registry.

proffer_faults::failpoints! {
    /// Before a log frame is written.
    LOG_BEFORE_WRITE = "log-before-write";
    /// After a frame is written, before it is synced.
    LOG_WRITTEN = "log-written";
    /// After a frame is synced, before that is reported.
    LOG_SYNCED = "log-synced";
    /// Before a vote or a new term is written.
    VOTE_BEFORE_WRITE = "vote-before-write";
    /// Before a raft tick. An error skips the tick, so no election timeout expires. Heartbeats continue.
    RAFT_TICK = "raft-tick";
    /// After log compaction, before older snapshots are removed.
    LOG_COMPACTED = "log-compacted";
    /// After a snapshot is written under its temporary name.
    SNAPSHOT_BEFORE_RENAME = "snapshot-before-rename";
    /// After a snapshot is renamed, before the log references it.
    SNAPSHOT_RENAMED = "snapshot-renamed";
    /// After a change is committed, before the state machine applies it.
    COMMITTED = "committed";
    /// After the state machine applies a change, before the reply.
    BEFORE_ANSWER = "before-answer";
    /// Before a batch is written to the registry cache.
    KEEPER_BEFORE_BATCH = "keeper-before-batch";
    /// Before the registry cache is flushed.
    KEEPER_BEFORE_FLUSH = "keeper-before-flush";
    /// After the registry cache is flushed.
    KEEPER_FLUSHED = "keeper-flushed";
    /// After a master generates its id, before it announces it.
    MEMBER_NAMED = "member-named";
    /// After a new group's first snapshot is synced, before its log is created.
    BEGIN_BEFORE_LOG = "begin-before-log";
    /// After a new group's log is created, before the identity file records the group.
    BEGIN_BEFORE_IDENTITY = "begin-before-identity";
    /// After the identity file records the group, before that is announced.
    BEGUN = "begun";
    /// After a new member is recorded in the registry, before it is added to raft.
    JOIN_RECORDED = "join-recorded";
    /// After a new member is added to raft, before it gets the response.
    JOIN_BEFORE_ANSWER = "join-before-answer";
    /// Before the raft change that adds a voter is proposed.
    ADD_BEFORE_CHANGE = "add-before-change";
    /// While raft is in a joint configuration.
    GROUP_JOINT = "group-joint";
    /// After a voter is replaced in raft, before its record is removed.
    REPLACED_BEFORE_FORGOTTEN = "replaced-before-forgotten";
    /// After a member is removed from raft, before its record is removed.
    REMOVED_BEFORE_FORGOTTEN = "removed-before-forgotten";
    /// After the next cluster key is staged, before that is acknowledged.
    KEY_STAGED = "key-staged";
    /// After the next key is committed, before the restart.
    KEY_DECIDED = "key-decided";
    /// After `cluster.key` is replaced, before the identity file is updated.
    KEY_REPLACED = "key-replaced";
}
