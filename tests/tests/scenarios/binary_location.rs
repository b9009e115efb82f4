//! The program works from any build location, including ones that tasks cannot access.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use proffer::local::copy_for_all;
use proffer_proto::v1::TaskState;
use proffer_tests::cluster::built;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::shell;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_find_the_agents_program_below_tmp() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir_in("/tmp")?;
    let program = directory.path().join("a place/bin/proffer");
    copy_for_all(&built("proffer-under-test")?, &program)?;
    let builder = Cluster::builder("below-tmp").program(Some(program.clone()));
    let mut cluster = builder.start().await?;
    let mut framework = cluster.framework("below-tmp").await?;
    let offer = framework.next_offer().await?;
    // The program is visible and read-only.
    let line = format!(
        "program='{}'; \"$program\" --version && ! (echo x > \"$program\")",
        program.display()
    );
    let task = framework.launch(offer, shell(&line).user("nobody")).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn dev_runs_a_copy_of_what_only_its_user_gets_to() -> anyhow::Result<()> {
    require_isolation!();
    // Like a home directory, it is closed to other users.
    let home = tempfile::tempdir_in("/var/tmp")?;
    std::fs::set_permissions(home.path(), Permissions::from_mode(0o700))?;
    let program = home.path().join("local/bin/proffer");
    copy_for_all(&built("proffer-under-test")?, &program)?;
    let state = tempfile::tempdir_in("/var/tmp")?;
    let mut child = Command::new(&program)
        .args(["dev", "--listen=127.0.0.1:0", "--resources=cpus:1;mem:256", "--dir"])
        .arg(state.path())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
    let ready = async {
        while let Some(line) = lines.next_line().await? {
            if line.contains("Ctrl-C") {
                return Ok(());
            }
        }
        anyhow::bail!("it ends before it is ready")
    };
    tokio::time::timeout(DEADLINE, ready).await??;
    let version = Command::new("setpriv")
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .arg(state.path().join("bin/proffer"))
        .arg("--version")
        .status();
    let started = version.await?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    kill_process(pid.expect("it runs"), Signal::INT)?;
    assert!(tokio::time::timeout(DEADLINE, child.wait()).await??.success());
    assert!(started.success(), "another user cannot run it");
    Ok(())
}
