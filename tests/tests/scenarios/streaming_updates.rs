//! Updates, reloads and rollbacks of a streaming job converge or are refused, and the printed remedies work.

use std::io::Write as _;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use axum::Json;
use axum::http::{Method, Uri};
use proffer_test_postgres::Postgres;
use proffer_tests::{Cluster, require_isolation};
use serde_json::{Value, json};

use crate::streaming::Jobs;
use crate::{proffer, until};

/// Runs a command that must be rejected, and returns its error.
async fn refusal(jobs: &Jobs, args: &[&str]) -> anyhow::Result<String> {
    let output = jobs.command(args).await?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(5), "{args:?}: {}: {error}", output.status);
    Ok(error)
}

async fn show(jobs: &Jobs) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&jobs.ask(&["show", "job", "-o", "json"]).await?)?)
}

fn write_job(jobs: &Jobs, sql: &str) -> anyhow::Result<String> {
    let path = jobs.directory.join("job.yaml");
    std::fs::write(
        &path,
        json!({ "name": "job", "sql": sql, "epoch_ms": 200, "workers": 2 }).to_string(),
    )?;
    Ok(path.display().to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_mirror_converges_after_updates_reloads_and_rollbacks() -> anyhow::Result<()> {
    require_isolation!();
    let Some(postgres) = Postgres::start() else {
        return Ok(());
    };
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE o (LIKE t INCLUDING ALL);
         INSERT INTO t SELECT n, n FROM generate_series(1, 20) n",
    );
    let mut cluster = Cluster::builder("streaming_updates").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let script = |filter: &str| {
        let server = postgres.options();
        let sql = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH ({server}, table = 't', slot = 't');
             CREATE SINK o WITH ({server}, table = 'o', key = 'id') AS SELECT id, v FROM t WHERE {filter};"
        );
        write_job(&jobs, &sql)
    };
    let is_mirrored = |filter: &str| {
        postgres.run("SELECT * FROM o ORDER BY id")
            == postgres.run(&format!("SELECT * FROM t WHERE {filter} ORDER BY id"))
    };
    let converges = async |filter: &str| until(filter, async || Ok(is_mirrored(filter))).await;
    jobs.ask(&["run", &script("v > 5")?, "--detach"]).await?;
    converges("v > 5").await?;
    let savepoint: Value = serde_json::from_str(&jobs.ask(&["savepoint", "job", "-o", "json"]).await?)?;
    let savepoint = savepoint["epoch"].to_string();

    let file = script("v < 10")?;
    let plan: Value = serde_json::from_str(&jobs.ask(&["plan", &file, "-o", "json"]).await?)?;
    ensure!(
        plan["update"]["refusal"].is_null() && plan["update"]["steps"][0].is_object(),
        "{plan}"
    );
    ensure!(jobs.ask(&["plan", &file]).await?.contains("rebuild"));
    ensure!(show(&jobs).await?["version"] == 1);
    let printed = jobs.ask(&["update", &file, "--wait", "60"]).await?;
    ensure!(printed.contains("keep") && printed.contains("rebuild"), "{printed}");
    converges("v < 10").await?;

    // The rollback is refused, and its remedy works.
    postgres.run("UPDATE t SET v = 21 - v");
    let error = refusal(&jobs, &["restart", "job", "--savepoint", &savepoint]).await?;
    ensure!(error.contains("`proffer stream update`"), "{error}");
    jobs.ask(&["update", &script("v > 5")?, "--wait", "60"]).await?;
    converges("v > 5").await?;

    // The source loses its slot, and with it a deletion.
    jobs.ask(&["stop", "job", "--wait", "60"]).await?;
    let is_released = async || Ok(postgres.run("SELECT active FROM pg_replication_slots").trim() == "f");
    until("the slot to be released", is_released).await?;
    postgres.run("SELECT pg_drop_replication_slot('t')");
    postgres.run("DELETE FROM t WHERE id = 1");
    jobs.ask(&["restart", "job"]).await?;
    let names_remedy = async || Ok(jobs.ask(&["show", "job"]).await?.contains("stream reload"));
    until("the source to stop", names_remedy).await?;
    // The remedy has the real names, and a rebuild from the stopped table is no success.
    let output = jobs.command(&["update", &script("v > 6")?, "--wait", "8"]).await?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        !output.status.success() && error.contains("not done after 8 s"),
        "{error}"
    );
    jobs.ask(&["update", &script("v > 5")?]).await?;
    let has_names = async || {
        Ok(jobs
            .ask(&["show", "job"])
            .await?
            .contains("`proffer stream reload job t`"))
    };
    until("the remedy", has_names).await?;
    refusal(&jobs, &["reload", "job", "unknown"]).await?;
    // The reload waits for a lock, which shows as progress and lets a stop through.
    let mut lock = postgres.psql();
    let mut lock = lock.args(["-c", "BEGIN; LOCK t; SELECT pg_sleep(600)"]).spawn()?;
    let sleepers = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let is_locked = async || Ok(postgres.run(&format!("SELECT count(*) {sleepers}")).trim() == "1");
    until("the lock", is_locked).await?;
    jobs.ask(&["reload", "job", "t"]).await?;
    let has_progress = async || Ok(show(&jobs).await?["migration"]["progress"][0].is_object());
    until("progress", has_progress).await?;
    ensure!(jobs.ask(&["show", "job"]).await?.contains("\nprogress "));
    jobs.ask(&["stop", "job", "--wait", "60"]).await?;
    postgres.run(&format!("SELECT pg_terminate_backend(pid) {sleepers}"));
    lock.wait()?;
    jobs.ask(&["restart", "job", "--wait", "60"]).await?;
    converges("v > 5").await?;

    jobs.ask(&[
        "restart",
        "job",
        "--savepoint",
        &savepoint,
        "--allow-state-loss",
        "--wait",
        "60",
    ])
    .await?;
    postgres.run("INSERT INTO t VALUES (100, 100)");
    let has_row = async || Ok(postgres.run("SELECT v FROM o WHERE id = 100").trim() == "100");
    until("the source to go on", has_row).await?;
    let job = show(&jobs).await?;
    ensure!(job["restarts"] == 0 && job["migration"].is_null(), "{job:#}");
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn an_update_that_adds_dead_letters_unblocks_a_sink() -> anyhow::Result<()> {
    require_isolation!();
    let Some(postgres) = Postgres::start() else {
        return Ok(());
    };
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'too long'), (3, 'c');
         CREATE TABLE o (id int PRIMARY KEY, v varchar(5)); CREATE TABLE letters (record text)",
    );
    let mut cluster = Cluster::builder("streaming_dead_letters").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let script = |option: &str| {
        let server = postgres.options();
        let sql = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR) WITH ({server}, table = 't', slot = 't');
             CREATE SINK o WITH ({server}, table = 'o', key = 'id' {option}) AS SELECT * FROM t;
             CREATE SINK letters (record VARCHAR) WITH ({server}, table = 'letters');"
        );
        write_job(&jobs, &sql)
    };
    let shows = async |text: &str| until(text, async || Ok(jobs.ask(&["show", "job"]).await?.contains(text))).await;
    jobs.ask(&["run", &script("")?, "--detach"]).await?;
    shows("add dead_letter = 'SINK' to this sink and update the job").await?;
    jobs.ask(&["cancel", "job"]).await?;
    jobs.ask(&["restart", "job"]).await?;
    until("a failure", async || Ok(show(&jobs).await?["last_failure"].is_string())).await?;
    let restarted = jobs.command(&["restart", "job", "--wait", "4"]).await?;
    ensure!(!restarted.status.success(), "the row still blocks the sink");

    jobs.ask(&["update", &script(", dead_letter = 'letters'")?]).await?;
    let expected = "1|a\n3|c\n{\"id\":2,\"v\":\"too long\"}\n";
    let is_written = async || Ok(postgres.run("TABLE o ORDER BY 1; TABLE letters") == expected);
    until("the rows and the dead letter", is_written).await?;
    shows("1 by o since the workers started").await?;
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn an_update_that_loses_state_is_refused_while_the_job_runs() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_refusal").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let script = |key: &str| {
        let sql = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 100);
             CREATE SINK o WITH (connector = 'blackhole') AS SELECT {key} AS k, COUNT(*) AS c FROM s GROUP BY {key};"
        );
        write_job(&jobs, &sql)
    };
    let commits_after = async |job: &Value| {
        let has_committed = async || Ok(show(&jobs).await?["committed"].as_u64() > job["committed"].as_u64());
        until("a commit", has_committed).await
    };
    jobs.ask(&["run", &script("n % 2")?, "--detach", "--mem", "300"])
        .await?;
    commits_after(&show(&jobs).await?).await?;
    let (before, file) = (show(&jobs).await?, script("n % 3")?);
    ensure!(jobs.ask(&["plan", &file]).await?.contains("needs --allow-state-loss"));
    let error = refusal(&jobs, &["update", &file]).await?;
    ensure!(
        error.contains("start empty") && error.contains("--allow-state-loss"),
        "{error}"
    );
    commits_after(&show(&jobs).await?).await?;
    ensure!(show(&jobs).await?["attempt"] == before["attempt"]);
    let output = jobs
        .command(&["update", &file, "--allow-state-loss", "--wait", "60"])
        .await?;
    let warning = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.success() && warning.contains("resets mem to the default"),
        "{warning}"
    );
    commits_after(&show(&jobs).await?).await?;
    refusal(&jobs, &["update", &script("n % 4")?]).await?;
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test]
async fn an_older_scheduler_gets_no_unchecked_change_without_consent() -> anyhow::Result<()> {
    const SQL: &str = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
                       CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s;";
    let changes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&changes);
    let scheduler = axum::Router::new().fallback(async move |method: Method, uri: Uri, body: String| {
        if method != Method::GET {
            let has_flag = body.contains("allow_state_loss");
            seen.lock().unwrap().push(format!("{method} {} {has_flag}", uri.path()));
        }
        Json(json!({
            "version": 2, "at_ms": 0, "program_version": 2, "spec": { "name": "job", "sql": SQL }, "phase": "running",
            "workers_wanted": 1, "ends": false, "restarts": 0, "committed": 0, "savepoints": [],
        }))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move { axum::serve(listener, scheduler).await });
    let directory = tempfile::tempdir()?;
    let file = |name: &str, sql: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, sql)?;
        path.to_str().map(str::to_owned).context("the path is UTF-8")
    };
    let (same, other) = (
        file("same.sql", SQL)?,
        file("other.sql", &SQL.replace("SELECT n", "SELECT n + 1"))?,
    );
    let (put, restart) = (Some("PUT /v1/jobs/job false"), Some("POST /v1/jobs/job/restart false"));
    let cases: [(&[&str], _, _, _); 8] = [
        (&["plan", &other, "--name=job"], 0, true, None),
        (&["update", &same, "--name=job"], 0, false, put),
        (&["update", &other, "--name=job"], 5, true, None),
        (&["update", &other, "--name=job", "--allow-state-loss"], 0, true, put),
        (&["restart", "job"], 0, false, restart),
        (&["restart", "job", "--savepoint=1"], 5, true, None),
        (
            &["restart", "job", "--savepoint=1", "--allow-state-loss"],
            0,
            true,
            restart,
        ),
        (&["reload", "job", "t", "--allow-state-loss"], 5, true, None),
    ];
    for (args, code, is_reported, change) in cases {
        let output = proffer(&address, &[&["stream"], args, &["--control", &address]].concat()).await?;
        let error = String::from_utf8(output.stderr)?;
        assert_eq!(
            (output.status.code(), error.contains("older release")),
            (Some(code), is_reported),
            "{args:?}: {error}"
        );
        assert_eq!(changes.lock().unwrap().pop().as_deref(), change, "{args:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_dropped_sink_loses_its_last_output_only_with_consent() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_dropped_sink").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    // The epochs are so long that only updates and savepoints take snapshots.
    let script = |target: Option<&std::path::Path>| {
        let sink = |name, options: &str| format!("CREATE SINK {name} WITH ({options}) AS SELECT n FROM s;");
        let files = target.map(|path| format!("connector = 'files', path = '{}', roll_ms = 3600000", path.display()));
        let sql = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', rate = 100); {} {}",
            sink("kept", "connector = 'blackhole'"),
            files.map(|options| sink("out", &options)).unwrap_or_default()
        );
        let path = jobs.directory.join("job.yaml");
        std::fs::write(
            &path,
            json!({ "name": "job", "sql": sql, "epoch_ms": 120_000 }).to_string(),
        )?;
        anyhow::Ok(path.display().to_string())
    };
    jobs.ask(&["run", &script(None)?, "--detach"]).await?;
    for remedy in ["repair", "roll back", "consent", "create"] {
        let (target, away) = (
            jobs.directory.join(remedy),
            jobs.directory.join(format!("{remedy} away")),
        );
        let names = || {
            std::fs::read_dir(&target)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.file_name())
        };
        jobs.ask(&["update", &script(Some(&target))?, "--wait", "60"]).await?;
        until("a staged file", async || Ok(names().next().is_some())).await?;
        jobs.ask(&["stop", "job", "--wait", "60"]).await?;
        std::fs::rename(&target, &away)?;

        jobs.ask(&["update", &script(None)?]).await?;
        until("the remedies", async || {
            let shown = jobs.ask(&["show", "job"]).await?;
            Ok(["former sink out", "--allow-state-loss", "or create it"]
                .iter()
                .all(|text| shown.contains(text)))
        })
        .await?;
        ensure!(
            !jobs
                .command(&["update", &script(None)?, "--wait", "1"])
                .await?
                .status
                .success()
        );
        match remedy {
            "repair" => std::fs::rename(&away, &target)?,
            "roll back" => {
                jobs.ask(&["update", &script(Some(&target))?]).await?;
                // The sink publishes nothing without its staged file.
                let reports_it = async || Ok(jobs.ask(&["show", "job"]).await?.contains("trouble       out of"));
                until("the sink's problem", reports_it).await?;
                std::fs::rename(&away, &target)?;
                jobs.ask(&["wait", "job"]).await?;
            }
            "consent" => drop(jobs.ask(&["restart", "job", "--allow-state-loss"]).await?),
            _ => std::fs::create_dir(&target)?,
        }
        jobs.ask(&["update", &script(None)?, "--wait", "60"]).await?;
        let is_published = names().any(|name| !name.to_string_lossy().starts_with('.'));
        ensure!(is_published == matches!(remedy, "repair" | "roll back"), "{remedy}");
    }
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_starts_once_its_missing_secret_is_stored() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_missing_secret")
        .as_administrator()
        .start()
        .await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let sql = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', rate = 10);
               CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s;";
    jobs.ask(&["run", &write_job(&jobs, sql)?, "--detach", "--secret", "A=all/a"])
        .await?;
    let is_rejected = async || Ok(jobs.ask(&["show", "job"]).await?.contains("not a secret"));
    until("the rejection", is_rejected).await?;
    crate::access::secrets::put(&cluster.masters().to_string(), "all/a", "value").await?;
    jobs.ask(&["restart", "job", "--wait", "60"]).await?;
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_preview_changes_nothing_and_a_savepoint_needs_consent_for_stale_keys() -> anyhow::Result<()> {
    require_isolation!();
    let Some(postgres) = Postgres::start() else {
        return Ok(());
    };
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, state text); INSERT INTO t VALUES (1, 'new');
         CREATE TABLE o (state text PRIMARY KEY, n bigint)",
    );
    let mut cluster = Cluster::builder("streaming_stale_keys").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let server = postgres.options();
    let script = |source: &str, sink: &str| {
        format!(
            "CREATE TABLE t (id INT PRIMARY KEY, state VARCHAR) WITH ({source});
             CREATE SINK {sink} WITH ({server}, table = 'o', key = 'state') AS
             SELECT state, COUNT(*) AS n FROM t GROUP BY state;"
        )
    };
    let path = jobs.directory.join("preview.sql");
    std::fs::write(&path, script(&format!("{server}, table = 't', slot = 't'"), "o"))?;
    let printed = jobs.ask(&["try", "--preview", &path.to_string_lossy()]).await?;
    ensure!(printed.trim() == r#"o | + {"state":"new","n":1}"#, "{printed}");
    for table in ["o", "pg_replication_slots", "pg_publication"] {
        ensure!(
            postgres.run(&format!("SELECT count(*) FROM {table}")).trim() == "0",
            "{table}"
        );
    }

    let path = jobs.directory.join("orders.json");
    let mut orders = std::fs::File::create(&path)?;
    let mut set = |state: &str| writeln!(orders, "{}", json!({ "id": 1, "state": state }));
    let has_only =
        async |state: &str| until(state, async || Ok(postgres.run("SELECT state FROM o").trim() == state)).await;
    let source = format!("connector = 'files', path = '{}'", path.display());
    set("new")?;
    jobs.ask(&["run", &write_job(&jobs, &script(&source, "o"))?, "--wait=60"])
        .await?;
    has_only("new").await?;
    let savepoint: Value = serde_json::from_str(&jobs.ask(&["savepoint", "job", "-o", "json"]).await?)?;
    let savepoint = format!("--savepoint={}", savepoint["epoch"]);
    set("packed")?;
    has_only("packed").await?;
    jobs.ask(&["stop", "job", "--wait=60"]).await?;
    set("sent")?;
    let error = refusal(&jobs, &["restart", "job", &savepoint]).await?;
    ensure!(error.contains("`o`") && error.contains("--allow-state-loss"), "{error}");
    jobs.ask(&["restart", "job", &savepoint, "--allow-state-loss", "--wait=60"])
        .await?;

    // The manual's repair.
    postgres.run("TRUNCATE o");
    jobs.ask(&["update", &write_job(&jobs, &script(&source, "renamed"))?, "--wait=60"])
        .await?;
    has_only("sent").await?;
    jobs.ask(&["rm", "job"]).await?;
    jobs.stop().await?;
    cluster.stop().await
}
