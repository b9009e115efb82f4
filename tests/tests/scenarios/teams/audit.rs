//! The audit file: writes to framework state, a flood of refusals, and rotation by another program.

use std::fs;

use anyhow::ensure;
use proffer_tests::{Cluster, Teams};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn refusals_are_limited_and_changes_follow_a_renamed_file() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let (audit, renamed) = (directory.path().join("audit"), directory.path().join("old"));
    let builder = Cluster::builder("audit").agents(0).master_arg("--audit-rotation=false");
    let teams = Teams::start(builder.master_arg(format!("--audit-file={}", audit.display()))).await?;
    let ask = json!({ "framework_id": { "value": "none" }, "method": "PUT", "path": format!("/{}", "p".repeat(3900)) });
    let refused = json!({ "type": "ASK", "ask": ask }).to_string();
    for _ in 0..600 {
        ensure!(teams.b.http("POST", &teams.master, "/api/v1", &refused).await?.0 == 400);
    }
    fs::rename(&audit, &renamed)?;
    teams.b.succeed(&["state", "put", "services/bert", "key", "x"]).await?;
    let expected = json!({ "namespace": "services/bert", "key": "key" });
    proffer_tests::until("the line of the change", async || {
        let text = fs::read_to_string(&audit).unwrap_or_default();
        let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(lines.any(|line| line["call"] == "PUT_STATE" && line["object"] == expected && line["answer"] == "ok"))
    })
    .await?;
    let flood = fs::read_to_string(&renamed)?;
    ensure!(
        flood.contains("OVER_BUDGET") && flood.len() < 2_150_000,
        "{}",
        flood.len()
    );
    teams.stop().await
}
