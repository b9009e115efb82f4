//! Reruns the agent's tests in a virtual machine with pure cgroup v2, whose kernel also supports file system quotas.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use proffer_tests::vm::{self, Machine};

/// The tests to run, by binary. Emulation is slow, so only those that differ on cgroup v2 are included.
const TESTS: [(&str, &str); 3] = [
    (
        "containerizer",
        "--test-threads=2 confinement::every_isolator devices:: enter::a_program_that_enters_is_confined io:: isolation:: \
         launch::a_kill launch::what_the_main_process ports::a_port_outside recovery::a_recovered recovery::what_nobody usage:: \
         --skip tmp_dev_and --skip nobody_has",
    ),
    // xfs and ext4 with quotas, and the online resize of ext4, which other test machines lack.
    (
        "disk",
        "--test-threads=1 back_ends::xfs back_ends::ext4 tasks::a_task_cannot volumes::an_open_volume",
    ),
    (
        "agent",
        "--test-threads=2 the_sum_of grows_and_shrinks images::a_program_sees images::a_container_of images::a_server_in \
         a_cgroup_with_other_processes",
    ),
];

/// The hint for building the agent's tests.
const HOW: &str = "`cargo test -p proffer-agent --no-run` builds it";
/// The sources that the agent's test binaries depend on.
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
fn containers_are_isolated_on_pure_cgroup_v2() -> anyhow::Result<()> {
    if let Some(reason) = vm::missing() {
        proffer_skip::skip!("{reason}");
        return Ok(());
    }
    let this = std::env::current_exe()?;
    let profile = this.ancestors().nth(2).context("the test binary has no directory")?;
    let kernel = match vm::kernel(profile.parent().unwrap_or(profile)) {
        Ok(kernel) => kernel,
        Err(error) => {
            proffer_skip::skip!("{error:#}");
            return Ok(());
        }
    };
    let agent = profile.join("proffer-agent");
    ensure_fresh(&agent, "agent/src/main.rs")?;
    let mut files = vec![(agent, "proffer-agent".to_owned())];
    let mut script = String::from("export PROFFER_AGENT=/tests/proffer-agent\n");
    for (name, arguments) in TESTS {
        files.push((agents(&this, name)?, format!("deps/{name}")));
        // Show their output, which reveals skipped tests.
        script += &format!("./deps/{name} --show-output {arguments} || exit 1\n");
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
    ensure!(results.len() == TESTS.len(), "some tests did not run:\n{printed}");
    ensure!(!printed.contains("skipped:"), "a test was skipped:\n{printed}");
    Ok(())
}

#[test]
#[ignore = "takes several minutes"]
fn delegation_and_the_example_module_work_on_pure_cgroup_v2() -> anyhow::Result<()> {
    const PYTHON: &str = "/usr/bin/python3";
    assert_eq!(vm::missing(), None);
    let this = std::env::current_exe()?;
    let profile = this.ancestors().nth(2).context("the test binary has no directory")?;
    let print_stdlib = "import sysconfig; print(sysconfig.get_path('stdlib'))";
    let stdlib = Command::new(PYTHON).args(["-c", print_stdlib]).output()?.stdout;
    let program = |name: &str| (profile.join(name), name.to_owned());
    let machine = Machine {
        directory: PathBuf::from(format!("/var/tmp/proffer-vm-{}-delegation", std::process::id())),
        files: vec![
            program("proffer-agent"),
            program("proffer-under-test"),
            (agents(&this, "agent")?, "deps/agent".to_owned()),
            (this.clone(), "deps/scenarios".to_owned()),
        ],
        programs: vec![("bash", "bin/bash"), (PYTHON, "usr/bin/python3")],
        directories: vec![String::from_utf8(stdlib)?.trim().into()],
        // With `CI` set, a skipped test fails.
        script: "export CI=true PROFFER_AGENT=/tests/proffer-agent
            ./deps/agent modules::the_example_pins
            ./deps/scenarios rootless::a_delegated_cgroup"
            .to_owned(),
    };
    let printed = machine.run(&vm::kernel(profile.parent().unwrap_or(profile))?)?;
    ensure!(printed.matches("test result: ok. 1 passed").count() == 2, "{printed}");
    Ok(())
}

/// Finds the newest agent test binary with this name next to this one, and checks that it is up to date.
fn agents(this: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let directory = this.parent().context("the test binary has no directory")?;
    let mut found = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        let own = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let hash = own.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
        if hash.is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            found.push((path.metadata()?.modified()?, path));
        }
    }
    let newest = found.into_iter().max().map(|(_, path)| path);
    let path = newest.with_context(|| format!("there are no tests {name} of the agent; {HOW}"))?;
    let own = format!("agent/tests/{name}");
    ensure_fresh(&path, &own)?;
    Ok(path)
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
