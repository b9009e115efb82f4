//! The contract of a container: an image sees what it sees under podman, except where the manual's table says otherwise.
//! The scripts in `tests/contract` run the containers, so that they also work in the virtual machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::cluster::built;
use proffer_tests::images::has;
use proffer_tests::require_isolation;
use proffer_tests::vm::{self, Machine};

const PROGRAM: &str = "proffer-under-test";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/contract");
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/tasks/docker.md");
const TOOLS: [&str; 4] = ["podman", "runc", "gcc", "curl"];

#[test]
#[ignore = "run by .ci/run vm"]
fn the_manual_lists_every_difference_from_podman() -> anyhow::Result<()> {
    require_isolation!();
    if has(&TOOLS) {
        compare(&run_script("run-probe")?)?;
    }
    Ok(())
}

#[test]
#[ignore = "run by .ci/run vm"]
fn the_contract_holds_on_pure_cgroup_v2() -> anyhow::Result<()> {
    if let Some(reason) = vm::missing() {
        proffer_skip::skip!("{reason}");
        return Ok(());
    }
    if !has(&TOOLS) {
        return Ok(());
    }
    let program = built(PROGRAM)?;
    let images = build_image()?;
    let mut files = vec![
        (program.clone(), "proffer".to_owned()),
        (images.path().join("probe:1.tar"), "probe:1.tar".to_owned()),
    ];
    files.extend(["common", "run-probe", "check-nested"].map(|name| (Path::new(SCRIPTS).join(name), name.to_owned())));
    let machine = Machine {
        directory: format!("/var/tmp/proffer-vm-{}-contract", std::process::id()).into(),
        files,
        programs: vec![
            ("podman", "bin/podman"),
            ("conmon", "bin/conmon"),
            ("runc", "bin/runc"),
            ("mkfs.ext4", "sbin/mkfs.ext4"),
        ],
        directories: vec!["/etc/containers/policy.json".into(), "/usr/share/containers".into()],
        script: "set -e; export CONTRACT_POLLS=900
            mkdir -p /run; hostname vm; echo vm >/etc/hostname; echo 127.0.1.1 vm >>/etc/hosts; touch /etc/resolv.conf
            /tests/run-probe /tests/proffer /tests
            /tests/check-nested /tests/proffer /tests dev"
            .to_owned(),
    };
    let target = program.ancestors().nth(2).context("no build directory")?;
    compare(&machine.run(&vm::kernel(target)?)?)
}

#[test]
#[ignore = "run by .ci/run agent"]
fn variables_of_image_and_user_win_in_an_own_network_and_debuggers_work() -> anyhow::Result<()> {
    check("check-services")
}

#[test]
#[ignore = "run by .ci/run agent"]
fn name_services_resolve_users_and_the_host() -> anyhow::Result<()> {
    if !Path::new("/var/lib/extrausers").exists() {
        proffer_skip::skip!("no libnss-extrausers");
        return Ok(());
    }
    check("check-name-services")
}

#[test]
#[ignore = "run by .ci/run slow"]
fn dev_and_the_demo_run_inside_containers() -> anyhow::Result<()> {
    check("check-nested")
}

fn check(script: &str) -> anyhow::Result<()> {
    require_isolation!();
    if has(&TOOLS) {
        run_script(script)?;
    }
    Ok(())
}

fn build_image() -> anyhow::Result<tempfile::TempDir> {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    output_of("build-image", &[directory.path()])?;
    Ok(directory)
}

fn run_script(script: &str) -> anyhow::Result<String> {
    output_of(script, &[built(PROGRAM)?.as_path(), build_image()?.path()])
}

fn output_of(script: &str, arguments: &[&Path]) -> anyhow::Result<String> {
    let output = Command::new(Path::new(SCRIPTS).join(script)).args(arguments).output()?;
    ensure!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Fails for a difference without a row in the manual, and for a row whose differences are all gone.
fn compare(output: &str) -> anyhow::Result<()> {
    let ours = observations(output, "proffer ");
    let theirs = observations(output, "podman ");
    for case in ["own", "host"] {
        assert_eq!(ours.get(&(case, "limit.memory")), Some(&"268435456"), "{output}");
        assert_eq!(ours.get(&(case, "call.trace_child")), Some(&"allowed"), "{output}");
    }
    let mut differences: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
    differences.retain(|key| ours.get(*key) != theirs.get(*key));

    let manual = std::fs::read_to_string(MANUAL)?;
    let rows = manual
        .lines()
        .filter_map(|line| line.split_once("<!--")?.1.split_once("-->"));
    let mut unlisted = differences.clone();
    for (patterns, _) in rows {
        let is_current = differences.iter().any(|(case, key)| covers(patterns, case, key));
        ensure!(
            is_current,
            "the manual lists a difference that does not exist:{patterns}"
        );
        unlisted.retain(|(case, key)| !covers(patterns, case, key));
    }
    let unlisted: Vec<_> = (unlisted.into_iter())
        .map(|key| format!("{key:?}: {:?}, under podman {:?}", ours.get(key), theirs.get(key)))
        .collect();
    ensure!(unlisted.is_empty(), "the manual lacks:\n{}", unlisted.join("\n"));
    Ok(())
}

/// Returns the values of one runtime by case and key.
fn observations<'a>(output: &'a str, runtime: &str) -> BTreeMap<(&'a str, &'a str), &'a str> {
    let parsed = output.lines().filter_map(|line| {
        let mut words = line.strip_prefix(runtime)?.splitn(3, ' ');
        Some(((words.next()?, words.next()?), words.next()?.trim()))
    });
    parsed.collect()
}

/// Returns true if one of a row's patterns matches. A pattern is `[CASE:]KEY[*]`.
fn covers(patterns: &str, case: &str, key: &str) -> bool {
    patterns.split_whitespace().any(|pattern| {
        let pattern = pattern.strip_prefix(&format!("{case}:")).unwrap_or(pattern);
        pattern == key || pattern.strip_suffix('*').is_some_and(|prefix| key.starts_with(prefix))
    })
}
