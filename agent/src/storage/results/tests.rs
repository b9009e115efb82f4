//! Tests of results in plain directories. Each task's container has the task's name.

use std::process::Command;

use super::*;
use crate::storage::disk::BackEndChoice;

const MIB: u64 = 1 << 20;

struct Host {
    _directory: tempfile::TempDir,
    layout: Layout,
    disk: Disk,
    results: Results,
}

impl Host {
    fn new() -> Self {
        // On tmpfs, because a disk is slow for so many files.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let layout = Layout::new(directory.path());
        Self {
            disk: Disk::open(&layout.sandboxes(), layout.sandbox_images(), BackEndChoice::None).unwrap(),
            results: Results::open(&layout, Some(10 * MIB), 0.0).unwrap(),
            layout,
            _directory: directory,
        }
    }

    fn restart(&mut self) {
        self.results = Results::open(&self.layout, Some(10 * MIB), 0.0).unwrap();
    }

    fn sandbox(&self, task: &str) -> PathBuf {
        self.layout.sandbox("f", task, task).unwrap()
    }

    /// Runs a script in a task's sandbox, and returns its output.
    fn run(&self, task: &str, script: &str) -> String {
        fs::create_dir_all(self.sandbox(task)).unwrap();
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(self.sandbox(task))
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn entries(&self, task: &str) -> String {
        self.run(task, "find . -mindepth 1 | cut -c 3- | LC_ALL=C sort | xargs")
            .trim()
            .to_owned()
    }

    fn commit(&self, task: &str, role: &str, outputs: &[&str]) -> Result<CommittedOutputs, OutputsError> {
        self.results
            .commit(&self.disk, &finished(task, role, outputs), &|| true)
    }

    fn collect(&self) {
        self.results.expire(Duration::ZERO);
        let spare = |sandbox: &Path| self.results.spare(&self.disk, sandbox);
        gc::remove_old(
            &self.layout,
            &self.disk,
            &Default::default(),
            Duration::ZERO,
            &|| false,
            &spare,
        );
        self.results.prune();
    }
}

fn finished(task: &str, role: &str, outputs: &[&str]) -> FinishedTask {
    let outputs = outputs.iter().map(|&path| path.to_owned()).collect();
    FinishedTask {
        framework: "f".to_owned(),
        task: task.to_owned(),
        container: task.to_owned(),
        role: role.to_owned(),
        declaration: Declaration::new(outputs, role.to_owned(), Duration::from_secs(3600)),
    }
}

#[test]
fn a_manifest_has_the_files_of_the_outputs_and_detects_changes() {
    let host = Host::new();
    let script = "mkdir -p out/deep empty; echo a > out/deep/a; echo b > b; chmod +x b; ln -s ../b out/link; \
                  mkfifo out/pipe; echo log > stdout";
    host.run("t", script);
    let digest = host
        .commit("t", "a", &["out", "out/deep", "empty", "stdout"])
        .unwrap()
        .manifest;
    let outputs = host
        .results
        .outputs(&host.disk, "/frameworks/f/executors/t/runs/latest")
        .unwrap();
    let files = outputs.manifest.files.iter();
    let files: Vec<_> = files
        .map(|file| (file.path.as_str(), file.bytes, file.is_executable))
        .collect();
    assert_eq!(
        files,
        [("out/deep/a", 2, false), ("out/link", 2, true), ("stdout", 4, false)]
    );
    assert_eq!(outputs.manifest.files[0].checksum, checksum::of(b"a\n").to_string());
    let of_other_task = host.results.outputs(&host.disk, "/frameworks/f/executors/other/runs/t");
    assert!(of_other_task.is_err());

    let is_intact = |digest| host.results.is_intact(&host.disk, "f", "t", Some(digest));
    assert!(is_intact(&digest) && !is_intact("0123456789abcdef"));
    for (change, expected) in [
        ("echo x > b", false),
        ("echo b > b", true),
        (": > b", false),
        ("rm b", false),
    ] {
        host.run("t", change);
        assert_eq!(is_intact(&digest), expected, "{change}");
    }
}

#[test]
fn outputs_that_cannot_be_delivered_are_refused_by_name() {
    let host = Host::new();
    for (number, (script, expected)) in [
        ("true", "the output `out` does not exist"),
        ("mkfifo out", "`out` cannot be read: it is not a regular file"),
        (
            "ln -s /etc/passwd out",
            "`out` cannot be read: it leads out of the sandbox",
        ),
        ("ln -s .. out", "`out` cannot be read: it leads out of the sandbox"),
        (
            "mkdir out; ln -s nothing out/link",
            "the output `out/link` does not exist",
        ),
        (
            "mkdir out; ln -s . out/loop",
            "`out/loop` cannot be read: it is a directory",
        ),
        ("mkdir out; touch out/$(printf '\\377')", "is not UTF-8"),
        ("mkdir -p out/$(seq -s / 70)", "more than 64 directories deep"),
        ("mkdir out; cd out; seq 20001 | xargs touch", "more than 20000 files"),
    ]
    .into_iter()
    .enumerate()
    {
        host.run(&number.to_string(), script);
        let error = host.commit(&number.to_string(), "a", &["out"]).unwrap_err();
        assert!(
            matches!(&error, OutputsError::Failed(text) if text.contains(expected)),
            "{script}: {error:?}"
        );
    }
    host.run("sparse", "truncate -s 1T out");
    assert!(matches!(
        host.commit("sparse", "a", &["out"]),
        Err(OutputsError::NoRoom(_))
    ));
    host.run("killed", "echo a > out");
    assert!(
        host.results
            .commit(&host.disk, &finished("killed", "a", &["out"]), &|| false)
            .is_err()
    );
    assert!(host.results.groups("f").is_empty());
}

#[test]
fn garbage_collection_leaves_only_the_results_until_their_lease_ends() {
    let mut host = Host::new();
    let script = "mkdir -p out runs/7 .tmp/$(seq -s / 70); ln -s runs/7 latest; \
                  touch out/a runs/7/model runs/7/scratch .tmp/stdout stdout stdout.1 .stdout.times fetch.log";
    for task in ["good", "bad", "plain"] {
        host.run(task, script);
    }
    host.commit("good", "a", &["out", "latest/model"]).unwrap();
    host.results
        .keep_logs(&host.disk, &finished("bad", "b", &["out"]))
        .unwrap();
    host.restart();
    host.collect();
    let kept = ".stdout.times fetch.log latest out out/a runs runs/7 runs/7/model stdout stdout.1";
    assert_eq!(host.entries("good"), kept);
    assert_eq!(host.entries("bad"), ".stdout.times fetch.log stdout stdout.1");
    assert!(!host.sandbox("plain").exists());

    host.results.set_leases("f", &[("a".to_owned(), 0)].into()).unwrap();
    host.restart();
    host.collect();
    assert!(!host.sandbox("good").exists() && host.sandbox("bad").exists());
    assert_eq!(host.results.groups("f").into_keys().collect::<Vec<_>>(), ["b"]);
    assert!(!host.results.record_path("good").exists());
}

#[test]
fn a_team_cannot_take_the_room_of_the_others() {
    let host = Host::new();
    let write = |task: &str, role: &str, size: &str| {
        host.run(task, &format!("truncate -s {size} out"));
        host.commit(task, role, &["out"])
    };
    write("first", "a/one", "4M").unwrap();
    assert_eq!(host.results.admit("a/two"), Ok(()));
    assert!(matches!(write("large", "a/two", "5M"), Err(OutputsError::NoRoom(_))));
    write("second", "a/two", "3M").unwrap();
    let refusal = host.results.admit("a").unwrap_err();
    assert!(refusal.contains("the team `a` has filled its share"), "{refusal}");
    host.run("noisy", "truncate -s 2M stderr");
    host.results
        .keep_logs(&host.disk, &finished("noisy", "a", &[]))
        .unwrap();
    assert!(!host.results.groups("f").contains_key("a"));
    assert_eq!(host.results.admit("b"), Ok(()));
    write("other", "b", "1M").unwrap();

    let remove = |framework| {
        host.results
            .remove(&host.disk, framework, &["a/one".to_owned()], &BTreeSet::new())
    };
    assert_eq!(remove("other-framework").unwrap(), 0);
    assert_eq!(remove("f").unwrap(), 4 * MIB);
    assert!(!host.sandbox("first").exists() && host.sandbox("second").exists());
    assert_eq!(host.results.admit("a"), Ok(()));
}

#[test]
fn fetched_files_are_removed_unless_they_have_changed_or_are_outputs() {
    let mut host = Host::new();
    host.run(
        "t",
        "mkdir -p code/lib data; for f in code/lib/a data/b edited declared target fetch.log; do echo 1 > $f; done",
    );
    copies::record(&host.layout, "t", &host.sandbox("t")).unwrap();
    host.run("t", "echo 2 > edited; echo 3 > data/new; ln -s target link");
    host.commit("t", "a", &["declared", "link"]).unwrap();
    host.restart();
    host.results.remove_copies("t").unwrap();
    assert_eq!(host.entries("t"), "data data/new declared edited fetch.log link target");
    assert_eq!(fs::read_dir(host.layout.fetched_copies()).unwrap().count(), 0);
}

#[test]
fn the_first_stored_format_opens_and_a_damaged_record_is_not_trusted() {
    let mut host = Host::new();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/results-1");
    for name in ["t.json", "leases"] {
        fs::copy(fixtures.join(name), host.layout.results().join(name)).unwrap();
    }
    host.run("t", "echo 42 > result");
    host.restart();
    host.collect();
    let path = "/frameworks/f/executors/t/runs/latest";
    let outputs = host.results.outputs(&host.disk, path).unwrap();
    assert_eq!(host.results.verify(&host.disk, &outputs), Ok(()));

    let record = host.results.record_path("t");
    fs::write(
        &record,
        fs::read_to_string(&record).unwrap().replace("result", "resalt"),
    )
    .unwrap();
    host.restart();
    host.collect();
    assert!(host.results.outputs(&host.disk, path).unwrap_err().contains("damaged"));
    assert_eq!(host.entries("t"), "result");
}
