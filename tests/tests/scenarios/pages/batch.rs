//! A failed batch job is found through `proffer status`, metrics and its page, and is retried there.

use anyhow::ensure;
use proffer_tests::{Cluster, Teams, require_isolation, until};

use super::browser::{Browser, require_browser};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_failed_batch_job_is_reported_shown_and_retried() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("pages-batch").agent_arg("--host-volumes=/var/tmp")).await?;
    let (control, anna) = (teams.start_jobs().await?, teams.a.clone());
    let job = format!(
        r#"
name: report
steps:
  - name: count
    array: [north, south, east]
    cpus: 0.1
    volumes: [{{host: {}, path: data}}]
    command: test $JOB_ITEM != south -o -e data/fixed || {{ echo "<b>no rows</b> for $JOB_ITEM" >&2; exit 3; }}
  - {{name: publish, after: [count], cpus: 512, command: "true"}}"#,
        teams.data.display()
    );
    anna.succeed(&["job", "run", &teams.file("report.yaml", &job)?]).await?;
    anna.succeed(&["job", "run", "--name=yearly", "--schedule=0 0 29 2 *", "--", "true"])
        .await?;
    let finding = "report.1 has failed. 1 task of the step count: exit code 3.\n  proffer job show report.1";
    until(finding, async || Ok(anna.succeed(&["status"]).await?.contains(finding))).await?;
    ensure!(!teams.b.succeed(&["status"]).await?.contains("report"));
    let (_, metrics) = teams.lister.http("GET", &control, "/metrics", "").await?;
    ensure!(
        metrics.contains("proffer_jobs_failed{name=\"report\"} 1\n"),
        "{metrics}"
    );

    let browser = Browser::start().await?;
    browser.enter(&mut teams.cluster, 0, "/ui/jobs").await?;
    browser.until_text("yearly").await?;
    browser.keep("real-batch-list-light-1440").await?;
    browser.click_text("report").await?;
    browser.until_text("| <b>no rows</b> for south").await?;
    browser.keep("real-batch-light-1440").await?;
    teams.file("fixed", "")?;
    browser.click_text("Retry…").await?;
    browser.until("return document.querySelector('dialog[open]')").await?;
    browser.click_text("Retry report").await?;
    browser.until_text("3 succeeded").await?;
    browser.until_text("report.1 is waiting").await?;
    let why = anna.succeed(&["why", "report"]).await?;
    ensure!(why.contains("publish") && why.contains("512"), "{why}");
    ensure!(browser.text("#steps").await?.contains("512"));
    ensure!(!anna.succeed(&["status"]).await?.contains("report"));

    browser.click_text("Cancel…").await?;
    browser.until("return document.querySelector('dialog[open]')").await?;
    browser.click_text("Cancel report").await?;
    browser.until_text("report.1 was cancelled").await?;
    browser.stop().await?;
    teams.stop().await
}
