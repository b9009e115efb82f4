//! The actions that perform each procedure of `docs/reference/cluster/recovery.md` and `docs/reference/cluster/backup.md`.
//!
//! A procedure is a row of a table with the column "what to do" or "remedy", or a section that is not listed as reference.

use super::actions::ACTIONS;

const PAGES: [&str; 2] = [
    include_str!("../../../../docs/reference/cluster/recovery.md"),
    include_str!("../../../../docs/reference/cluster/backup.md"),
];

/// The heading of each procedure, or its first cell up to a colon, and its actions.
const PROCEDURES: &[(&str, &[&str])] = &[
    ("a master is killed", &["kill-master"]),
    ("the disk of a master hangs", &["hung-disk"]),
    ("only the other masters can reach the leader", &["unreachable-leader"]),
    (
        "a master starts from an old copy of its work directory",
        &["old-master"],
    ),
    ("most masters are lost", &["lost-quorum", "one-master-left"]),
    ("an agent's process is killed", &["kill-agent"]),
    ("an agent is disconnected for 75 s", &["partition"]),
    ("the machine of an agent reboots", &["power-cut"]),
    ("a container's supervisor is killed", &["kill-supervisor"]),
    ("a scheduler is killed", &["kill-scheduler", "stopped-schedulers"]),
    ("an agent's disk is full", &["full-disk"]),
    ("the disk of a master is full, or fails", &["full-disk", "failed-disk"]),
    ("an agent's disk fails", &["failed-disk"]),
    ("an agent's disk hangs", &["hung-disk"]),
    ("files are damaged", &["damaged-log", "damaged-journal"]),
    ("a volume's data is missing", &["missing-volume"]),
    (
        "an agent's disk was cloned, or reset to a snapshot",
        &["cloned-agent", "old-journal"],
    ),
    ("most members of a replicated service are lost", &["lost-members"]),
    (
        "a machine with volumes is retired",
        &["move", "interrupted-move", "move-member"],
    ),
    ("Signals", &["rolling-upgrade", "rejoin", "kill-master", "kill-agent"]),
    ("Damaged files", &["damaged-log", "damaged-identity", "damaged-journal"]),
    ("`journal`", &["damaged-journal"]),
    ("`certificate`", &["lost-certificate"]),
    ("`identity`, `volume-catalog`", &["damaged-catalog"]),
    ("Lost volumes", &["missing-volume"]),
    ("the files", &["missing-volume"]),
    ("an export", &["missing-volume"]),
    ("nothing", &["missing-volume", "lost-members"]),
    ("Copies of an agent", &["cloned-agent", "old-journal"]),
    ("should be a new agent", &["cloned-agent"]),
    ("has the data to keep", &["old-journal"]),
    ("Take a backup", &["backup"]),
    ("Restore a backup", &["restore", "lost-schedulers"]),
    ("1. Stop standby schedulers and all masters", &["restore"]),
    ("2. Replace the work directories", &["restore"]),
    ("3. Restore one master", &["restore"]),
    ("4. Add the other masters", &["restore"]),
    ("5. Check the result and start the standby schedulers", &["restore"]),
    ("Continue with one master of three", &["one-master-left"]),
    ("Volumes", &["restore"]),
];

/// The sections that have no commands to run.
const REFERENCE: &[&str] = &[
    "What fails, and what to do",
    "Timeouts",
    "Work directories",
    "After a restore",
    "Daily backups",
];

fn procedures(page: &str) -> Vec<&str> {
    let (mut found, mut section, mut is_in_table) = (Vec::new(), "", false);
    for line in page.lines() {
        is_in_table &= line.starts_with('|');
        if line.starts_with("##") {
            section = line.trim_start_matches(['#', ' ']);
            found.extend((!REFERENCE.contains(&section)).then_some(section));
        } else if line == "```sh" && !found.contains(&section) {
            found.push(section);
        } else if line.contains("| what to do |") || line.contains("| remedy |") {
            is_in_table = true;
        } else if is_in_table && !line.starts_with("|-") {
            found.extend(line.split(['|', ':']).nth(1).map(str::trim));
        }
    }
    found
}

#[test]
fn every_procedure_of_the_manual_has_an_action() {
    let mut documented: Vec<&str> = PAGES.into_iter().flat_map(procedures).collect();
    for (procedure, actions) in PROCEDURES {
        assert!(documented.contains(procedure), "the manual no longer has `{procedure}`");
        documented.retain(|other| other != procedure);
        for name in *actions {
            assert!(
                ACTIONS.iter().any(|action| action.name == *name),
                "no action is called `{name}`"
            );
        }
    }
    assert!(documented.is_empty(), "no action covers {documented:#?}");
}

#[test]
fn new_rows_sections_and_commands_are_procedures() {
    let page = "## Timeouts\n| failure | what to do |\n|---|---|\n| a fire | run |\n\n| not | this |\n\
                ## After a restore\n```sh\n```\n### A new section\n";
    assert_eq!(procedures(page), ["a fire", "After a restore", "A new section"]);
}
