//! The scripts in `.ci`, and the division of the tests into stages.
//!
//! `.ci/test` selects the tests of a stage, retries a few failed tests, and hides no other failure. A script mocks cargo.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs `.ci/test` with a first run that prints `first` and fails. `retry` is the shell command of each retry.
fn check(first: &str, retry: &str) -> anyhow::Result<(bool, String)> {
    let cases = format!("*--exact*) {retry} ;; *) printf %s '{first}'; exit 101");
    run(&cases, &[], "3")
}

/// Runs `.ci/test` with a cargo that matches its arguments against the `cases` of a shell.
fn run(cases: &str, arguments: &[&str], retries: &str) -> anyhow::Result<(bool, String)> {
    let directory = tempfile::tempdir()?;
    let script = format!("#!/bin/sh\ncase \"$*\" in {cases} ;; esac\n");
    // Another process writes it. A fork could inherit a write descriptor of this process, which causes `ETXTBSY`.
    let cargo = directory.path().join("cargo");
    let mut writer = Command::new("sh");
    writer
        .args(["-c", "printf %s \"$1\" > \"$0\""])
        .arg(&cargo)
        .arg(script)
        .status()?;
    std::fs::set_permissions(&cargo, std::fs::Permissions::from_mode(0o755))?;
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH")?);
    let mut command = Command::new(Path::new(ROOT).join(".ci/test"));
    command
        .args(arguments)
        .env("PATH", path)
        .env_remove("PROFFER_TIMES")
        .env("PROFFER_RETRIES", retries);
    let output = command.output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)?))
}

/// The output of a test program in which five tests pass and these fail.
fn failing(names: &[&str]) -> String {
    let list: String = names.iter().map(|name| format!("    {name}\n")).collect();
    format!(
        "failures:\n\n---- output ----\n    indented\n\nfailures:\n{list}\ntest result: FAILED. 5 passed; {} failed; 1 ignored; 0 measured\n\
         error: test failed, to rerun pass `--lib`\n",
        names.len()
    )
}

const PASSES: &str = "echo 'test result: ok. 1 passed; 0 failed; 0 ignored;'";

#[test]
fn tests_that_pass_alone_are_listed_as_flaky() -> anyhow::Result<()> {
    let (passed, output) = check(&(failing(&["a::x"]) + &failing(&["y"])), PASSES)?;
    let end = "flaky, to be repaired: a::x\nflaky, to be repaired: y\n12 passed, 0 failed, 0 skipped\n";
    assert!(passed && output.ends_with(end), "{}", output.replace('\n', " | "));
    let cases = format!("*--exact*) {PASSES} ;; *) printf %s '{}'; exit 101", failing(&["x"]));
    assert!(!run(&cases, &[], "0")?.0, "a release needs a run without retries");
    Ok(())
}

#[test]
fn other_failures_stay_failures() -> anyhow::Result<()> {
    let crashed = "error: test failed, to rerun pass `--test other`\n";
    let matches_nothing = "echo 'test result: ok. 0 passed; 0 failed; 0 ignored;'";
    for (first, retry, counts) in [
        (failing(&["x"]), "exit 101", "5 passed, 1 failed"),
        (failing(&["x"]), matches_nothing, "5 passed, 1 failed"),
        (failing(&["a", "b", "c", "d"]), PASSES, "5 passed, 4 failed"),
        (failing(&["x"]) + crashed, PASSES, "5 passed, 1 failed"),
        ("error: could not compile\n".to_owned(), PASSES, "0 passed, 1 failed"),
    ] {
        let (passed, output) = check(&first, retry)?;
        let last = output.lines().last().unwrap_or_default();
        assert!(!passed && last.starts_with(counts), "{}", output.replace('\n', " | "));
    }
    Ok(())
}

#[test]
fn a_stage_runs_exactly_its_ignored_tests() -> anyhow::Result<()> {
    let cases = "*--list*) printf 'a::x: test\\na::xy: test\\nz: test\\n' ;; \
        *'--ignored --exact a::x z') echo 'test result: ok. 2 passed; 0 failed; 0 ignored;' ;; \
        *'--exact a::x a::xy z') printf 'test %s ... ignored, run by .ci/run %s\\n' a::x vm a::xy long z kafka ;; \
        *) exit 101";
    let (passed, output) = run(cases, &["vm", "kafka"], "3")?;
    assert!(
        passed && output.ends_with("2 passed, 0 failed, 0 skipped\n"),
        "{output}"
    );
    assert!(!run(cases, &["browser"], "3")?.0, "a stage without tests must not pass");
    Ok(())
}

/// A test with any other reason would never run.
#[test]
fn every_ignored_test_belongs_to_a_stage() -> anyhow::Result<()> {
    let config = std::fs::read_to_string(Path::new(ROOT).join(".ci/stages.toml"))?;
    let stages = config
        .lines()
        .filter_map(|line| line.strip_prefix("[stages.")?.strip_suffix(']'));
    let mut known: Vec<String> = stages
        .filter(|stage| config.contains(&format!(".ci/test {stage}")))
        .map(|stage| format!(" = \"run by .ci/run {stage}\"]"))
        .collect();
    known.push(" = \"no test: ".to_owned());
    let search = ["-rE", "--include=*.rs", "--exclude-dir=target", r"^\s*#\[ignore", ROOT];
    let found = String::from_utf8(Command::new("grep").args(search).output()?.stdout)?;
    assert!(found.lines().count() > 30, "{found}");
    let is_stray = |line: &&str| !known.iter().any(|reason| line.contains(reason));
    assert_eq!(found.lines().filter(is_stray).collect::<Vec<_>>(), [""; 0]);
    Ok(())
}

#[test]
fn each_test_s_duration_is_reported() -> anyhow::Result<()> {
    let log = "  Running tests/all/main.rs (target/debug/deps/all-1b2e)\n\
        test quick ... ok <0.004s>\n\
        test other ... ignored\n\
        test a::slow ... output of a child\nok <12.500s>\n\
        test panics - should panic ... ok <2.000s>\n";
    let (_, output) = run(&format!("*) printf %s '{log}'"), &[], "3")?;
    let expected = "in seconds:\n12.500\tall\ta::slow\n2.000\tall\tpanics\n0.004\tall\tquick\n";
    assert!(output.contains(expected), "{output}");
    Ok(())
}

#[test]
fn each_feature_keeps_a_scenario_outside_the_stages() -> anyhow::Result<()> {
    // These need other programs, or are campaigns and variations of the other modules' features.
    const ONLY_IN_STAGES: &str = "agent_addresses bad_calls cgroup_v2 contract databases limits mesos_go monitoring package \
        sharing soak streaming_autoscaling streaming_chaos streaming_kafka streaming_models streaming_sql streaming_warnings";
    let list = |flags: &[&str]| -> anyhow::Result<BTreeSet<String>> {
        let output = Command::new(std::env::current_exe()?).args(flags).output()?;
        Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
    };
    let module = |test: &String| Some(test.split_once("::")?.0.to_owned());
    let all = list(&["--list"])?;
    let staged = list(&["--list", "--ignored"])?;

    let kept: BTreeSet<String> = all.difference(&staged).filter_map(module).collect();
    let mut without: BTreeSet<String> = staged.iter().filter_map(module).collect();
    without.retain(|name| !kept.contains(name));
    assert_eq!(Vec::from_iter(without).join(" "), ONLY_IN_STAGES);
    Ok(())
}

fn can_start_the_runner() -> bool {
    let probe = ["-c", "git --version && python3 -c 'import tomllib'"];
    let output = Command::new("sh").args(probe).output();
    let is_installed = output.is_ok_and(|output| output.status.success());
    if !is_installed {
        proffer_skip::skip!(".ci/run needs Git and Python 3.11");
    }
    is_installed
}

#[test]
fn an_unknown_stage_is_refused() -> anyhow::Result<()> {
    if !can_start_the_runner() {
        return Ok(());
    }
    for stage in ["brwoser", "lint test", ""] {
        let output = Command::new(Path::new(ROOT).join(".ci/run"))
            .args([stage, "?"])
            .output()?;
        let refusal = format!("unknown stage `{stage}`");
        assert!(String::from_utf8(output.stderr)?.starts_with(&refusal), "{stage}");
        assert_eq!(output.status.code(), Some(2));
    }
    Ok(())
}
