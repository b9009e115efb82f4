//! `stream show` and `status` report state that outgrows a worker and rows that are dropped, and the remedies work.

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, require_isolation};

use crate::streaming::Jobs;
use crate::{proffer, until};

async fn shown(jobs: &Jobs, text: &str) -> anyhow::Result<String> {
    let mut shown = String::new();
    until(text, async || {
        shown = jobs.ask(&["show", "job"]).await?;
        Ok(shown.contains(text))
    })
    .await?;
    Ok(shown)
}

/// Returns the text after `start`, up to the next backtick.
fn quoted<'a>(text: &'a str, start: &str) -> anyhow::Result<&'a str> {
    let rest = text.split_once(start).context(text.to_owned())?.1;
    Ok(rest.split_once('`').context(text.to_owned())?.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_job_is_reported_before_it_runs_out_of_memory() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_warnings").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let (input, file) = (jobs.directory.join("in.json"), jobs.directory.join("job.sql"));
    std::fs::write(&input, "{\"n\": 1}\n{\"n\": 2}\nbroken\n")?;
    // With planner version 2, the OVER emits at the end of its input.
    let script = format!(
        "SET planner_version = 2;
         CREATE SOURCE keys (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 6000, rows = 36000);
         CREATE SOURCE lines (n BIGINT) WITH (connector = 'files', path = '{}');
         CREATE SINK seen WITH (connector = 'blackhole') AS
         SELECT DISTINCT CAST(n AS VARCHAR) || REPEAT('x', 2000) AS k FROM (SELECT n FROM keys UNION ALL SELECT n FROM lines);
         CREATE SINK totals WITH (connector = 'blackhole') AS SELECT n, SUM(n) OVER () AS total FROM lines;",
        input.display()
    );
    std::fs::write(&file, &script)?;
    let file = file.to_str().context("a path in UTF-8")?;
    let run = ["run", file, "--mem", "192MiB", "--cpus", "0.9", "--detach"];
    let error = String::from_utf8(jobs.command(&run).await?.stderr)?;
    ensure!(error.contains("would never emit"), "{error}");
    std::fs::write(file, format!("SET {}{script}", quoted(&error, "add `SET ")?))?;
    jobs.ask(&run).await?;

    let warning = shown(&jobs, "seen.distinct").await?;
    ensure!(
        warning.contains("\nwarning ") && !warning.contains("restarts"),
        "{warning}"
    );
    ensure!(warning.contains("dropped       lines: 1 row rejected"), "{warning}");
    let master = cluster.local().master_address().to_owned();
    let is_reported = async || {
        let status = String::from_utf8(proffer(&master, &["status"]).await?.stdout)?;
        Ok(status.contains("job is close to its memory limit") && status.contains("seen."))
    };
    until("the finding", is_reported).await?;
    let flags: Vec<&str> = quoted(&warning, "`proffer stream update FILE ")?.split(' ').collect();
    jobs.ask(&[&["update", file, "--wait", "60"], &flags[..]].concat())
        .await?;
    until("the finding to clear", async || Ok(!is_reported().await?)).await?;

    // The reasons outlast the job, and its last step emits.
    let mut appended = std::fs::File::options().append(true).open(&input)?;
    std::io::Write::write_all(&mut appended, b"broken\nbroken\n")?;
    jobs.ask(&["drain", "job", "--wait", "60"]).await?;
    let finished = shown(&jobs, "finished").await?;
    ensure!(
        finished.contains("lines: 2 rows rejected") && !finished.contains("\nwarning "),
        "{finished}"
    );
    let job: serde_json::Value = serde_json::from_str(&jobs.ask(&["show", "job", "-o", "json"]).await?)?;
    ensure!(job["spec"]["cpus"] == 0.9, "{job:#}");
    let mut steps = job["report"]["vertices"].as_array().into_iter().flatten();
    ensure!(
        steps.any(|step| step["name"] == "totals" && step["rows_in"] == 2),
        "{job:#}"
    );
    jobs.stop().await?;
    cluster.stop().await
}
