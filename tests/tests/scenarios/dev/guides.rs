//! The guides run on `proffer dev --agents 3`, with the resources that two cores give.

use std::os::unix::fs::{PermissionsExt, symlink};

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, DEADLINE, credential, require_isolation};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::process::Command;

use super::Dev;

/// Each guide, and a part of its output. The other guides need several hosts or a compiler, and have tests of their own.
const GUIDES: [(&str, &str); 9] = [
    ("try-it", "2 of 2 ready"),
    ("run-a-command", "hello, Anna"),
    ("run-a-service", "the password has 32 characters"),
    ("run-a-batch-job", "144"),
    ("run-a-streaming-job", r#"12:01:00.000","clicks":2"#),
    ("install-a-package", "keep me"),
    ("monitor", "no agent is that large"),
    ("upgrade", "worker: removed"),
    ("recover", "STATE KEYS"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn the_guides_run_on_three_small_agents() -> anyhow::Result<()> {
    require_isolation!();
    // The cluster inherits the affinity of this thread, and counts its cores by it.
    let (allowed, mut two) = (sched_getaffinity(None)?, CpuSet::new());
    (0..CpuSet::MAX_CPU)
        .filter(|cpu| allowed.is_set(*cpu))
        .take(2)
        .for_each(|cpu| two.set(cpu));
    sched_setaffinity(None, &two)?;
    let dev = Dev::start("dev-guides", &["--agents=3", "--ports=19940-19999"]).await?;
    let token = credential::administrator_token(&dev.master);
    let proffer = Caller::new("admin", &dev.master, token.as_deref())?
        .command(&[])
        .into_std();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o1777))?;
    symlink(proffer.get_program(), directory.path().join("proffer"))?;
    for (guide, expected) in GUIDES {
        let page = std::fs::read_to_string(format!("{}/../docs/guides/{guide}.md", env!("CARGO_MANIFEST_DIR")))?;
        let blocks = page
            .split("```sh\n")
            .skip(1)
            .filter_map(|rest| rest.split("```").next());
        let lines = blocks
            .flat_map(str::lines)
            .filter(|line| !line.starts_with("proffer dev"));
        let script = Vec::from_iter(lines).join("\n");
        let script = script.replace("/var/tmp/", &format!("{}/", directory.path().display()));
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", &format!("PATH=$PWD:$PATH\n{script}")])
            .current_dir(&directory)
            .kill_on_drop(true);
        shell.envs(proffer.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = tokio::time::timeout(2 * DEADLINE, shell.output())
            .await
            .context(guide)??;
        let is_right = output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected);
        ensure!(is_right, "{guide}: {output:?}");
    }
    dev.stop().await
}
