//! `.ci/test` retries a few failed tests, and hides no other failure. A script mocks cargo.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

/// Runs `.ci/test` with a first run that prints `first` and fails. `retry` is the shell command of each retry.
fn check(first: &str, retry: &str) -> anyhow::Result<(bool, String)> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("first"), first)?;
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--exact*) {retry} ;; *) cat \"$(dirname \"$0\")/first\"; exit 101 ;; esac\n"
    );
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
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/test");
    let output = Command::new(script).env("PATH", path).output()?;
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
    let end = "flaky, to be repaired: a::x\nflaky, to be repaired: y\n12 passed, 0 failed, 2 skipped\n";
    assert!(passed && output.ends_with(end), "{}", output.replace('\n', " | "));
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
