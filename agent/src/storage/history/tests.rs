//! Tests of the history together with the journal.

use proffer_proto::internal::tasks::Scope;

use super::*;
use crate::storage::checkpoint::journal::Journal;
use crate::storage::checkpoint::record::RecordBody;

struct Agent {
    directory: tempfile::TempDir,
    journal: Journal,
}

impl Agent {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::open(&Layout::new(directory.path())).unwrap();
        Self { directory, journal }
    }

    fn layout(&self) -> Layout {
        Layout::new(self.directory.path())
    }

    fn restart(&mut self) {
        self.journal = Journal::open(&self.layout()).unwrap();
    }

    fn history(&self) -> History {
        History::new(self.layout(), Arc::clone(self.journal.history()))
    }

    /// Journals a finished task, and returns its sandbox.
    fn finish(&mut self, task: &str, role: &str, ended_us: i64) -> PathBuf {
        let sandbox = self.layout().sandbox("f", task, &format!("c{ended_us}")).unwrap();
        fs::create_dir_all(&sandbox).unwrap();
        let record = Record {
            role: Some(role.to_owned()),
            ended_us: Some(ended_us),
            ..describe_run(&sandbox).remove(0)
        };
        self.journal
            .append(&mut vec![RecordBody::Finished(record).into()])
            .unwrap();
        self.journal.sync().unwrap();
        sandbox
    }

    fn search(&self, role: &str) -> Vec<Record> {
        let scope = Scope {
            roles: vec![role.to_owned()],
            ..Scope::default()
        };
        let query = Query::default();
        self.history()
            .search(&Search { query, scope }, Vec::new())
            .unwrap()
            .records
    }

    fn ids(&self, role: &str) -> Vec<String> {
        let records = self.search(role).into_iter();
        records.map(|record| record.task.task_id.value).collect()
    }

    fn segments(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.layout().history()).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }
}

#[test]
fn records_outlive_restarts_and_are_stored_once() {
    let mut agent = Agent::new();
    agent.finish("old", "a", 1);
    agent.restart();
    agent.finish("new", "b", 2);
    agent.restart();
    agent.restart();
    assert_eq!(agent.ids("all"), ["new", "old"]);
    assert_eq!(agent.ids("a"), ["old"]);
    let mut frames = 0;
    agent.journal.history().visit(|_| true, |_| frames += 1).unwrap();
    assert_eq!(frames, 2);
}

#[test]
fn the_journal_restores_a_segment_that_a_power_cut_has_torn() {
    let mut agent = Agent::new();
    agent.finish("one", "a", 1);
    agent.finish("two", "a", 2);
    let (segment, journal) = (agent.segments().remove(0), agent.layout().journal());
    let (intact, journaled) = (fs::read(&segment).unwrap(), fs::read(&journal).unwrap());
    for cut in (0..intact.len()).step_by(37) {
        let mut torn = intact[..cut].to_vec();
        torn.resize(cut + cut % 2 * 64, 0);
        fs::write(&segment, torn).unwrap();
        fs::write(&journal, &journaled).unwrap();
        agent.restart();
        assert_eq!(agent.ids("a"), ["two", "one"], "cut at {cut}");
    }
}

#[test]
fn damage_loses_one_record_and_its_sandbox_is_adopted() {
    let mut agent = Agent::new();
    agent.finish("one", "a", 1);
    agent.finish("two", "a", 2);
    agent.restart();
    let segment = agent.segments().remove(0);
    let intact = fs::read(&segment).unwrap();
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 0x40;
        fs::write(&segment, damaged).unwrap();
        assert_eq!(agent.ids("a").len(), 1, "byte {at}");
    }
    agent.history().adopt_sandboxes(&SavedState::default()).unwrap();
    assert_eq!(agent.ids("all"), ["two", "one"]);
}

#[test]
fn records_wait_in_the_journal_while_the_disk_is_full() {
    let mut agent = Agent::new();
    let segment = agent.layout().history().join("0000000000");
    fs::create_dir(agent.layout().history()).unwrap();
    // Every write to this device fails with ENOSPC.
    std::os::unix::fs::symlink("/dev/full", &segment).unwrap();
    agent.finish("one", "a", 1);
    fs::remove_file(&segment).unwrap();
    assert_eq!(agent.ids("a"), ["one"]);
    let error = agent.journal.history().seal().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    agent.restart();
    assert_eq!(agent.ids("a"), ["one"]);
}

#[test]
fn sandboxes_of_older_agents_are_adopted_once_and_without_a_role() {
    let agent = Agent::new();
    let layout = agent.layout();
    fs::create_dir_all(layout.sandbox("f", "command", "c1").unwrap()).unwrap();
    fs::create_dir_all(layout.task_in_pod("f", "pod", "c2", "member").unwrap()).unwrap();
    for _ in 0..2 {
        agent.history().adopt_sandboxes(&SavedState::default()).unwrap();
    }
    let records = agent.search("all");
    let mut paths = Vec::from_iter(records.iter().map(Record::sandbox_path));
    paths.sort();
    let expected = [
        "/frameworks/f/executors/command/runs/c1",
        "/frameworks/f/executors/pod/runs/c2/tasks/member",
    ];
    assert_eq!(paths, expected);
    assert!(records.iter().all(|record| record.sandbox() == Sandbox::Available));
    assert!(agent.search("a").is_empty());
}

#[test]
fn a_record_is_kept_as_long_as_its_sandbox_and_for_a_week_after_it() {
    let mut agent = Agent::new();
    let sandbox = agent.finish("one", "a", 1);
    agent.restart();
    let day = |days: u64| SystemTime::now() + Duration::from_secs(days * 24 * 3600);
    let history = agent.history();
    history.remove_old(day(100)).unwrap();
    assert_eq!(agent.search("a")[0].sandbox(), Sandbox::Available);
    fs::remove_dir(sandbox).unwrap();
    history.remove_old(day(106)).unwrap();
    assert_eq!(agent.search("a")[0].sandbox(), Sandbox::Collected);
    history.remove_old(day(108)).unwrap();
    assert!(agent.search("a").is_empty());
}

#[test]
fn a_full_history_drops_the_oldest_records_of_the_largest_team() {
    let mut agent = Agent::new();
    for (ended_us, role) in (10..).zip(["a", "b", "b", "b/x", "b", "b"]) {
        fs::remove_dir(agent.finish(&format!("t{ended_us}"), role, ended_us)).unwrap();
    }
    agent.restart();
    let bytes: u64 = agent.segments().iter().map(|path| path.metadata().unwrap().len()).sum();
    agent
        .history()
        .remove_beyond(SystemTime::now(), bytes * 7 / 12)
        .unwrap();
    assert_eq!(agent.ids("all"), ["t15", "t14", "t10"]);
    let teams = agent.history().teams(&HashSet::from(["c10".to_owned()])).unwrap();
    assert_eq!(teams["c10"], (Tenant::of_role("a"), 10));
}

#[test]
fn the_owners_are_those_of_the_executors_existing_sandboxes() {
    let mut agent = Agent::new();
    agent.finish("reused", "a", 1);
    let second = agent.finish("reused", "b", 2);
    agent.finish("reused-not", "c", 3);
    let roles = |executor: Option<&str>| {
        let sandboxes = Sandboxes {
            framework_id: "f".to_owned(),
            executor_id: executor.map(str::to_owned),
        };
        let owners = agent.history().owners(&sandboxes, Vec::new()).unwrap().owners;
        let mut roles = Vec::from_iter(owners.into_iter().filter_map(|owner| owner.role));
        roles.sort();
        roles.concat()
    };
    assert_eq!([roles(Some("reused")), roles(None)], ["ab", "abc"]);
    fs::remove_dir(second).unwrap();
    assert_eq!(roles(Some("reused")), "a");
}

#[test]
fn segments_that_cannot_matter_are_not_read() {
    let mut agent = Agent::new();
    for (task, ended_us) in [("oldest", 1), ("latest", 9), ("early", 2), ("late", 3)] {
        agent.finish(task, "a", ended_us);
        agent.restart();
    }
    let history = agent.history();
    history.remove_old(SystemTime::now()).unwrap();
    // Each read of this segment fails from now on.
    let oldest = agent.segments().into_iter().min().unwrap();
    fs::remove_file(&oldest).unwrap();
    fs::create_dir(&oldest).unwrap();

    let first = |id: Option<&str>, page_token: Option<&str>| {
        let query = Query {
            id: id.map(str::to_owned),
            page_token: page_token.map(str::to_owned),
            limit: Some(1),
            ..Query::default()
        };
        let scope = Scope {
            roles: vec!["a".to_owned()],
            ..Scope::default()
        };
        let response = history.search(&Search { query, scope }, Vec::new());
        response.map(|response| response.records[0].task.task_id.value.clone())
    };
    assert_eq!(first(None, None).unwrap(), "latest");
    assert_eq!(first(None, Some("9/f/latest")).unwrap(), "late");
    assert_eq!(first(Some("early"), None).unwrap(), "early");
    assert!(first(Some("oldest"), None).is_err());

    let sandboxes = Sandboxes {
        framework_id: "f".to_owned(),
        executor_id: Some("late".to_owned()),
    };
    assert_eq!(history.owners(&sandboxes, Vec::new()).unwrap().owners.len(), 1);
    history.remove_old(SystemTime::now()).unwrap();
}

/// The stored form of the first version. Never regenerate it.
#[test]
fn a_stored_segment_is_read() {
    let mut agent = Agent::new();
    fs::create_dir(agent.layout().history()).unwrap();
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/history/0000000000");
    fs::copy(stored, agent.layout().history().join("0000000000")).unwrap();
    agent.restart();
    let records = agent.search("a");
    let failed = records
        .iter()
        .find(|record| record.task.task_id.value == "crash")
        .unwrap();
    let status = &failed.task.statuses[0];
    assert_eq!(
        (failed.task.state(), status.exit_status),
        (v1::TaskState::TaskFailed, Some(3 << 8))
    );
    assert_eq!((failed.principal(), failed.framework_name()), ("olga", "nightly"));
    assert_eq!(failed.workload(), Some(("service", "web")));
    assert!(failed.started_us < failed.ended_us && failed.sandbox() == Sandbox::Collected);
    assert!(proffer_proto::task_labels::memory_peak_bytes(status).is_some());
}
