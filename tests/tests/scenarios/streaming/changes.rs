//! The guards of `stream run`, `update` and `rescale`, with the remedies that they print.

use std::io::Write as _;

use anyhow::{Context as _, ensure};
use proffer_tests::cluster::reserved_address;
use proffer_tests::{Cluster, bench, require_isolation};
use serde_json::Value;

use super::{Jobs, column};
use crate::until;

/// Runs `proffer stream`, checks its exit code, and returns both of its outputs.
async fn stream(jobs: &Jobs, code: i32, line: &str) -> anyhow::Result<String> {
    let output = jobs.command(&Vec::from_iter(line.split(' '))).await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code() == Some(code), "{line}: {}: {text}", output.status);
    Ok(text)
}

/// Returns the quoted words that begin with `start`.
fn remedy<'a>(text: &'a str, start: &str) -> anyhow::Result<&'a str> {
    text.split('`')
        .find(|part| part.starts_with(start))
        .context(text.to_owned())
}

fn script(jobs: &Jobs, name: &str, sql: &str) -> anyhow::Result<String> {
    let directory = jobs.directory.display().to_string();
    let path = format!("{directory}/{name}.sql");
    std::fs::write(&path, sql.replace("$DIR", &directory))?;
    Ok(path)
}

const COPY: &str = "CREATE SOURCE s (n BIGINT) WITH (connector = 'files', path = '$DIR/in.json');
                    CREATE SINK o WITH (connector = 'files', path = '$DIR/out') AS SELECT n FROM s;";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn an_update_starts_no_copy_and_names_what_it_resets() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_guards").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    std::fs::write(jobs.directory.join("in.json"), "{\"n\": 1}\n")?;
    let file = script(&jobs, "billing", COPY)?;
    // The first snapshot does not wait for the end of the epoch.
    let created = stream(
        &jobs,
        0,
        &format!("update {file} --mem 300 --epoch-ms 3600000 --wait 60"),
    )
    .await?;
    ensure!(created.contains("there was no job `billing`"), "{created}");
    assert_eq!(column(&jobs.directory.join("out"), "n")?, [1]);

    // Without a scheduler, only the plan that promises no verdict succeeds.
    let unanswered = format!("plan {file} --control {}", reserved_address()?);
    ensure!(stream(&jobs, 0, &unanswered).await?.contains("was not compared"));
    stream(&jobs, 3, &format!("{unanswered} --detailed-exitcode")).await?;

    let copy = script(&jobs, "billing_v2", &COPY.replace("/out", "/out/"))?;
    stream(&jobs, 9, &format!("plan {copy} --detailed-exitcode")).await?;
    let refusal = stream(&jobs, 5, &format!("update {copy}")).await?;
    let update = format!("{copy} {}", remedy(&refusal, "--name")?);
    let plan = stream(&jobs, 8, &format!("plan {update} --detailed-exitcode")).await?;
    ensure!(
        plan.contains("resets mem ") && plan.contains("resets epoch_ms "),
        "{plan}"
    );
    stream(&jobs, 0, &format!("update {update} --keep-flags --wait 60")).await?;
    let job: Value = serde_json::from_str(&jobs.ask(&["show", "billing", "-o", "json"]).await?)?;
    ensure!(
        job["spec"]["mem"] == 300.0 && job["spec"]["epoch_ms"] == 3_600_000,
        "{job:#}"
    );

    // A probe creates nothing, and can be skipped for input that is yet to come.
    script(&jobs, "billing", &COPY.replace("/out", "/elsewhere"))?;
    stream(&jobs, 8, &format!("plan {file} --detailed-exitcode")).await?;
    ensure!(!jobs.directory.join("elsewhere").exists());
    script(&jobs, "billing", &COPY.replace("in.json", "later.json"))?;
    let plan = stream(&jobs, 9, &format!("plan {file} --detailed-exitcode")).await?;
    ensure!(
        plan.contains("no file matches") && plan.contains("--no-probe"),
        "{plan}"
    );
    stream(
        &jobs,
        0,
        &format!("update {file} --no-probe --allow-state-loss --wait 60"),
    )
    .await?;

    // A new job may come before its secret and its agents.
    let early = format!("run {copy} --secret KEY=shop/later --mem 900GiB --detach");
    let warnings = stream(&jobs, 0, &early).await?;
    for expected in [
        "shop/later",
        "no agent is that large",
        "`billing` writes to the same place",
    ] {
        ensure!(warnings.contains(expected), "{warnings}");
    }
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn the_state_that_run_discards_can_be_recovered() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_discard").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let sql = "CREATE SOURCE s (n BIGINT) WITH (connector = 'files', path = '$DIR/in-*.json');
               CREATE SINK o WITH (connector = 'files', path = '$DIR/out', operation = 'op') AS SELECT SUM(n) AS total FROM s;";
    let file = script(&jobs, "sum", sql)?;
    let has_total = async |total: u64| {
        let is_written = async || Ok(column(&jobs.directory.join("out"), "total")?.contains(&total));
        until(&format!("a total of {total}"), is_written).await
    };
    std::fs::write(jobs.directory.join("in-1.json"), "{\"n\": 100}\n")?;
    let mut later = std::fs::File::create(jobs.directory.join("in-2.json"))?;
    stream(&jobs, 0, &format!("run {file} --wait 60")).await?;
    has_total(100).await?;
    stream(&jobs, 0, "cancel sum").await?;

    std::fs::remove_file(jobs.directory.join("in-1.json"))?;
    later.write_all(b"{\"n\": 5}\n")?;
    let warning = stream(&jobs, 0, &format!("run {file} --wait 60")).await?;
    has_total(5).await?;
    stream(&jobs, 0, "rescale sum 2 --wait 60").await?;
    let restart = remedy(&warning, "proffer stream restart")?.replace("proffer stream ", "");
    stream(&jobs, 0, &format!("{restart} --wait 60")).await?;
    has_total(105).await?;
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_job_keeps_the_memory_that_its_state_needs() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_state_size").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let sql = "CREATE SOURCE keys (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10000, rows = 30000);
               CREATE SOURCE live (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10);
               CREATE SINK seen WITH (connector = 'blackhole') AS
               SELECT DISTINCT CAST(n AS VARCHAR) || REPEAT('x', 2000) AS k FROM (SELECT n FROM keys UNION ALL SELECT n FROM live);";
    let file = script(&jobs, "seen", sql)?;
    stream(&jobs, 0, &format!("run {file} --workers 2 --mem 320 --wait 60")).await?;
    until("all keys", async || {
        let job: Value = serde_json::from_str(&jobs.ask(&["show", "seen", "-o", "json"]).await?)?;
        Ok(job["report"]["snapshot"]["bytes"].as_u64() > Some(60_000_000))
    })
    .await?;

    let refusal = stream(&jobs, 5, &format!("update {file} --mem 80")).await?;
    ensure!(
        refusal.contains("resets workers") && refusal.contains("cannot hold"),
        "{refusal}"
    );
    stream(
        &jobs,
        0,
        &format!("update {file} {} --wait 90", remedy(&refusal, "--mem")?),
    )
    .await?;
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run measure"]
async fn a_worker_builds_restores_and_rewrites_a_snapshot_of_half_its_memory() -> anyhow::Result<()> {
    const MEMORY_BYTES: u64 = 256 << 20;
    /// A key takes 61 bytes in a snapshot.
    const KEYS: u64 = 2_250_000;
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_large_state").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let sql = format!(
        "CREATE SOURCE keys (k VARCHAR) WITH (connector = 'generator', 'fields.k.length' = 32, rate = 100000, rows = {KEYS});
         CREATE SOURCE live (k VARCHAR) WITH (connector = 'generator', rate = 1);
         CREATE SINK counts WITH (connector = 'blackhole') AS
         SELECT k, COUNT(*) AS n FROM (SELECT k FROM keys UNION ALL SELECT k FROM live) GROUP BY k;"
    );
    let file = script(&jobs, "numbers", &sql)?;
    stream(&jobs, 0, &format!("run {file} --mem 256 --wait 60")).await?;
    let snapshot_bytes = async |attempt: u64| {
        let job = jobs.show().await?;
        ensure!(job["attempt"]["number"] == attempt, "a worker has failed: {job:#}");
        Ok(job["report"]["snapshot"]["bytes"].as_u64().unwrap_or(0))
    };
    for twentieths in 1..=20 {
        until("more keys", async || {
            Ok(snapshot_bytes(1).await? >= KEYS * 61 / 20 * twentieths)
        })
        .await?;
    }

    for workers in [2, 1] {
        stream(&jobs, 0, &format!("rescale numbers {workers}")).await?;
        // On busy cores, the restore takes longer than one command may.
        for _ in 0..10 {
            if jobs
                .command(&["wait", "numbers", "--within", "30s"])
                .await?
                .status
                .success()
            {
                break;
            }
        }
        stream(&jobs, 0, "wait numbers --within 30s").await?;
    }
    let ratio = snapshot_bytes(3).await? as f64 / MEMORY_BYTES as f64;
    bench::print("streaming-state", "snapshot.of_memory", ratio, "ratio", 1);
    ensure!(ratio >= 0.5, "{ratio}");
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn late_rows_and_a_blocked_drain_are_reported_and_repaired() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_resets").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let input = jobs.directory.join("in.json");
    let log = std::fs::File::create(&input)?;
    let append =
        |mut seconds: std::ops::Range<i64>| seconds.try_for_each(|second| writeln!(&log, "{{\"ts\": {second}000}}"));
    let sql = "CREATE SOURCE s (ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '$DIR/in.*');
               CREATE SINK w WITH (connector = 'files', path = '$DIR/windows') AS
               SELECT COUNT(*) AS n FROM TUMBLE(s, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;
               CREATE SINK t WITH (connector = 'files', path = '$DIR/totals', operation = 'op') AS
               SELECT COUNT(*) AS n FROM s;";
    let shown = async |line: &str, text: &str| -> anyhow::Result<String> {
        let line = line.trim_start_matches("proffer stream ");
        until(text, async || Ok(stream(&jobs, 0, line).await?.contains(text))).await?;
        stream(&jobs, 0, line).await
    };
    let has = |sink: &str, n| anyhow::Ok(column(&jobs.directory.join(sink), "n")?.contains(&n));

    append(86_400..86_401)?;
    stream(&jobs, 0, &format!("run {} --wait 60", script(&jobs, "job", sql)?)).await?;
    shown("show job -o json", "\"lag_ms\": 1").await?;
    append(10..30)?;
    let warning = shown("show job", "were late").await?;
    let listed = shown(remedy(&warning, "proffer stream show")?, "1970-01-02").await?;
    ensure!(
        listed.contains(&log.metadata()?.len().to_string()) && listed.contains("in.json"),
        "{listed}"
    );
    let master = cluster.local().master_address().to_owned();
    until("the finding", async || {
        let status = crate::proffer(&master, &["status"]).await?;
        Ok(String::from_utf8(status.stdout)?.contains("job drops most rows as late"))
    })
    .await?;

    let reset = remedy(&warning, "proffer stream reset")?.replace("proffer stream ", "");
    ensure!(
        stream(&jobs, 5, "reset job s --watermark")
            .await?
            .contains("--allow-state-loss")
    );
    stream(&jobs, 0, &format!("{reset} --wait 60")).await?;
    append(30..41)?;
    until("a window", async || has("windows", 10)).await?;
    until("the whole total", async || has("totals", 32)).await?;

    // The source fails on this file, so the drain cannot finish.
    let corrupt = jobs.directory.join("in.gz");
    std::fs::write(&corrupt, b"\x1f\x8b is no gzip stream")?;
    shown("show job", "in.gz").await?;
    let failure = stream(&jobs, 1, "drain job --wait 120").await?;
    let stop = remedy(&failure, "proffer stream stop")?.replace("proffer stream ", "");
    stream(&jobs, 0, &format!("{stop} --wait 60")).await?;
    std::fs::remove_file(corrupt)?;
    append(41..43)?;
    stream(&jobs, 0, "restart job --wait 60").await?;
    until("the rows after the drain", async || has("totals", 34)).await?;

    stream(&jobs, 5, "reset job s --to latest").await?;
    let unknown = stream(&jobs, 1, "reset job s --to earliest --partition x --wait 60").await?;
    ensure!(unknown.contains("no partition x"), "{unknown}");
    // A stopped job has no version to return to. Its failed reset must not outlast the next change.
    stream(&jobs, 0, "stop job --wait 60").await?;
    stream(&jobs, 1, "reset job s --to earliest --partition x --wait 120").await?;
    stream(
        &jobs,
        0,
        &format!("reset job s --to earliest --partition {} --wait 60", input.display()),
    )
    .await?;
    stream(&jobs, 0, "restart job --wait 60").await?;
    stream(&jobs, 0, "drain job --wait 60").await?;
    assert_eq!(column(&jobs.directory.join("totals"), "n")?.into_iter().max(), Some(68));
    jobs.stop().await?;
    cluster.stop().await
}
