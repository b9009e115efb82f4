//! Reruns the agent's tests in a virtual machine with pure cgroup v2, whose kernel also supports file system quotas.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use proffer_tests::vm::{self, Machine};

/// The arguments of each run of the agent's tests. Emulation is slow, so only tests that differ on cgroup v2 are included.
const RUNS: [&str; 3] = [
    "--test-threads=2 containerizer::confinement::every_isolator containerizer::devices:: \
     containerizer::enter::a_program_that_enters_is_confined containerizer::io:: containerizer::isolation:: \
     containerizer::launch::a_kill containerizer::launch::what_the_main_process containerizer::ports::a_port_outside \
     containerizer::recovery::a_recovered containerizer::recovery::what_nobody containerizer::usage:: \
     containerizer::batch_priority:: --skip tmp_dev_and --skip nobody_has",
    // xfs and ext4 with quotas, and the online resize of ext4, which other test machines lack.
    "--test-threads=1 disk::back_ends::xfs disk::back_ends::ext4 disk::tasks::a_task_cannot disk::volumes::an_open_volume",
    "--test-threads=2 the_sum_of grows_and_shrinks images::a_program_sees images::a_container_of images::a_server_in \
     a_cgroup_with_other_processes",
];

/// The hint for building the agent's tests.
const HOW: &str = "`cargo test --workspace --no-run` builds it";
/// The sources that the agent's test binary depends on.
const SOURCES: [&str; 7] = [
    "agent/src",
    "agent/images/src",
    "agent/network/src",
    "agent/plugins/src",
    "agent/shim/src",
    "proto/src",
    "proto/proto",
];

#[test]
#[ignore = "run by .ci/run vm"]
fn containers_are_isolated_on_pure_cgroup_v2() -> anyhow::Result<()> {
    if let Some(reason) = vm::missing() {
        proffer_skip::skip!("{reason}");
        return Ok(());
    }
    let build = Build::locate()?;
    let kernel = match build.kernel() {
        Ok(kernel) => kernel,
        Err(error) => {
            proffer_skip::skip!("{error:#}");
            return Ok(());
        }
    };
    let agent = build.profile.join("proffer-agent");
    ensure_fresh(&agent, "agent/src/main.rs")?;
    let files = vec![
        (agent, "proffer-agent".to_owned()),
        (build.agent_tests()?, "deps/agent".to_owned()),
    ];
    let mut script = String::from("export PROFFER_AGENT=/tests/proffer-agent\n");
    for arguments in RUNS {
        // Show their output, which reveals skipped tests.
        script += &format!("./deps/agent --show-output {arguments} || exit 1\n");
    }
    let machine = Machine {
        directory: PathBuf::from(format!("/var/tmp/proffer-vm-{}", std::process::id())),
        files,
        programs: vec![
            ("bash", "bin/bash"),
            ("mkfs.ext4", "sbin/mkfs.ext4"),
            ("e2fsck", "sbin/e2fsck"),
            ("resize2fs", "sbin/resize2fs"),
            ("mkfs.xfs", "sbin/mkfs.xfs"),
        ],
        directories: Vec::new(),
        script,
    };
    let printed = machine.run(&kernel)?;
    let results: Vec<_> = printed
        .lines()
        .filter(|line| line.starts_with("test result: ok"))
        .collect();
    println!("{}", results.join("\n"));
    ensure!(results.len() == RUNS.len(), "some tests did not run:\n{printed}");
    ensure!(!printed.contains("skipped:"), "a test was skipped:\n{printed}");
    Ok(())
}

#[test]
#[ignore = "run by .ci/run long"]
fn delegation_and_the_example_module_work_on_pure_cgroup_v2() -> anyhow::Result<()> {
    const PYTHON: &str = "/usr/bin/python3";
    assert_eq!(vm::missing(), None);
    let build = Build::locate()?;
    let print_stdlib = "import sysconfig; print(sysconfig.get_path('stdlib'))";
    let stdlib = Command::new(PYTHON).args(["-c", print_stdlib]).output()?.stdout;
    let program = |name: &str| (build.profile.join(name), name.to_owned());
    let machine = Machine {
        directory: PathBuf::from(format!("/var/tmp/proffer-vm-{}-delegation", std::process::id())),
        files: vec![
            program("proffer-agent"),
            program("proffer-under-test"),
            (build.agent_tests()?, "deps/agent".to_owned()),
            (build.scenarios.clone(), "deps/scenarios".to_owned()),
        ],
        programs: vec![("bash", "bin/bash"), (PYTHON, "usr/bin/python3")],
        directories: vec![String::from_utf8(stdlib)?.trim().into()],
        // With `CI` set, a skipped test fails.
        script: "export CI=true PROFFER_AGENT=/tests/proffer-agent
            ./deps/agent modules::the_example_pins
            ./deps/scenarios --include-ignored rootless::a_delegated_cgroup"
            .to_owned(),
    };
    let printed = machine.run_with_slow_clock(&build.kernel()?)?;
    ensure!(printed.matches("test result: ok. 1 passed").count() == 2, "{printed}");
    Ok(())
}

/// The build directory of this test binary.
struct Build {
    /// This test binary.
    scenarios: PathBuf,
    /// The directory of the programs, such as `target/debug`.
    profile: PathBuf,
}

impl Build {
    fn locate() -> anyhow::Result<Build> {
        let scenarios = std::env::current_exe()?;
        let profile = scenarios
            .ancestors()
            .nth(2)
            .context("the test binary has no directory")?
            .to_owned();
        Ok(Build { scenarios, profile })
    }

    fn kernel(&self) -> anyhow::Result<PathBuf> {
        vm::kernel(self.profile.parent().unwrap_or(&self.profile))
    }

    /// Finds the newest binary of the agent's integration tests, and checks that it is up to date.
    fn agent_tests(&self) -> anyhow::Result<PathBuf> {
        let mut found = Vec::new();
        for entry in self.profile.join("deps").read_dir()? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let hash = name.strip_prefix("agent-");
            if hash.is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit())) {
                found.push((path.metadata()?.modified()?, path));
            }
        }
        let newest = found.into_iter().max().map(|(_, path)| path);
        let path = newest.with_context(|| format!("the agent's test binary is missing; {HOW}"))?;
        ensure_fresh(&path, "agent/tests/agent")?;
        Ok(path)
    }
}

/// Fails if a binary is older than the agent's sources or its own.
fn ensure_fresh(binary: &Path, own: &str) -> anyhow::Result<()> {
    let built = binary
        .metadata()
        .with_context(|| format!("{}; {HOW}", binary.display()))?
        .modified()?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for source in SOURCES.iter().copied().chain([own]) {
        let is_older = changed(&root.join(source))? <= built;
        ensure!(is_older, "{source} is newer than {}; {HOW}", binary.display());
    }
    Ok(())
}

/// The latest modification time under a path. Unit tests are ignored, because they are in other binaries.
fn changed(path: &Path) -> anyhow::Result<SystemTime> {
    let Ok(metadata) = path.metadata() else {
        return Ok(SystemTime::UNIX_EPOCH);
    };
    let mut newest = if metadata.is_file() {
        metadata.modified()?
    } else {
        SystemTime::UNIX_EPOCH
    };
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            let entry = entry?;
            let is_unit_test = ["tests", "tests.rs", "fixtures"]
                .iter()
                .any(|name| entry.file_name() == *name);
            if !is_unit_test {
                newest = newest.max(changed(&entry.path())?);
            }
        }
    }
    Ok(newest)
}
