//! The actions of the campaign. Each one causes a fault or a change, and does what an operator must do about it.

mod agents;
mod backups;
mod machines;
mod masters;
mod members;
mod processes;
mod volumes;

use super::campaign::Campaign;

#[derive(Debug)]
pub(super) struct Action {
    pub(super) name: &'static str,
    /// Performs the action, and returns its random choices as text.
    pub(super) run: fn(&mut Campaign<'_>) -> anyhow::Result<String>,
}

const fn action(name: &'static str, run: fn(&mut Campaign<'_>) -> anyhow::Result<String>) -> Action {
    Action { name, run }
}

pub(super) const ACTIONS: [Action; 36] = [
    action("kill-master", processes::kill_master),
    action("kill-agent", processes::kill_agent),
    action("kill-scheduler", processes::kill_scheduler),
    action("stopped-schedulers", processes::stop_schedulers),
    action("kill-supervisor", processes::kill_supervisor),
    action("rolling-upgrade", processes::rolling_upgrade),
    action("power-cut", machines::power_cut),
    action("partition", machines::partition),
    action("hung-disk", machines::hung_disk),
    action("full-disk", machines::full_disk),
    action("failed-disk", machines::failed_disk),
    action("clock-step", machines::clock_step),
    action("lost-quorum", masters::lost_quorum),
    action("unreachable-leader", masters::unreachable_leader),
    action("damaged-log", masters::damaged_log),
    action("damaged-identity", masters::damaged_identity),
    action("old-master", masters::old_copy),
    action("backup", backups::take),
    action("restore", backups::restore),
    action("lost-schedulers", backups::restore_without_schedulers),
    action("one-master-left", backups::continue_with_one_master),
    action("drain", agents::drain),
    action("rejoin", agents::rejoin),
    action("damaged-journal", agents::damaged_journal),
    action("old-journal", agents::old_journal),
    action("damaged-catalog", agents::damaged_catalog),
    action("lost-certificate", agents::lost_certificate),
    action("cloned-agent", agents::clone),
    action("missing-volume", volumes::missing),
    action("move", volumes::move_database),
    action("interrupted-move", volumes::interrupt_move),
    action("move-member", members::move_one),
    action("export-import", volumes::export_and_import),
    action("replace-database", volumes::replace_database),
    action("replace-member", members::replace_one),
    action("lost-members", members::lose_majority),
];

/// A script that flips the lowest bit of one byte, as a failing disk does. `offset` is a shell expression.
fn flip_bit(file: &str, offset: &str) -> String {
    format!(
        r#"file={file}; offset=$(({offset})); byte=$(od -An -tu1 -j $offset -N 1 $file)
        printf "\\$(printf %o $((byte ^ 1)))" | dd of=$file bs=1 seek=$offset conv=notrunc,fsync status=none"#
    )
}

/// An offset for [`flip_bit`] well within the synced records of a file that is preallocated with zeros.
const WITHIN_RECORDS: &str = r"$(tr -d '\0' < $file | wc -c) / 2";
