//! The Python example framework, which uses only the standard library, runs a command on a real cluster.

use proffer_tests::{Cluster, DEADLINE, credential, require_isolation};
use tokio::process::Command;

const FRAMEWORK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/python/run.py");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_framework_of_pythons_standard_library_runs_a_command() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("python").masters(3).start().await?;
    // It works through any master, because followers redirect.
    for (number, master) in cluster.masters().addresses().iter().enumerate() {
        for (command, state, code) in [("sleep 0.1", "TASK_FINISHED", 0), ("exit 3", "TASK_FAILED", 1)] {
            let token = credential::token(master).unwrap_or_default();
            let output = Command::new("python3")
                .args([FRAMEWORK, master, command])
                .env("PROFFER_CREDENTIAL", token)
                .output();
            let output = match tokio::time::timeout(DEADLINE, output).await? {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    proffer_skip::skip!("python3 is not installed");
                    return cluster.stop().await;
                }
                output => output?,
            };
            let told = String::from_utf8_lossy(&output.stdout).into_owned();
            let beside = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_eq!(output.status.code(), Some(code), "master {number}: {told}{beside}");
            assert!(told.contains(state), "master {number}: {told}");
        }
    }
    cluster.stop().await
}
