//! Streaming jobs of several teams on one scheduler.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::{Value, json};

/// A text that only callers with `read` may see.
const MARKER: &str = "m4rker";

/// Writes a script that counts the lines of `NAME.json` into the directory `NAME`, and returns its path.
fn script(teams: &Teams, name: &str) -> anyhow::Result<String> {
    let input = teams.file(&format!("{name}.json"), "{\"page\": \"/\"}\n")?;
    let out = teams.data.join(name).display().to_string();
    // The script is almost as long as a cluster allows.
    let padding = "-".repeat(63 << 10);
    let text = format!(
        "-- {MARKER} {padding}
         CREATE SOURCE s (page VARCHAR) WITH (connector = 'files', path = '{input}');
         CREATE SINK o WITH (connector = 'files', path = '{out}', operation = 'op') AS SELECT COUNT(*) AS n FROM s;"
    );
    teams.file(&format!("{name}.sql"), &text)
}

/// Waits until the job of [`script`] has written this count.
async fn counted(teams: &Teams, name: &str, count: u64) -> anyhow::Result<()> {
    let (out, wanted) = (teams.data.join(name), format!("\"n\":{count}"));
    until(&format!("{wanted} in {name}"), async || {
        let files = fs::read_dir(&out)
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.path());
        let mut files = files.filter(|path| path.extension().is_some_and(|kind| kind == "json"));
        Ok(files.any(|path| fs::read_to_string(path).is_ok_and(|text| text.contains(&wanted))))
    })
    .await
}

/// Waits until `stream show` prints a text, and returns the job.
async fn shows(caller: &Caller, name: &str, text: &str) -> anyhow::Result<Value> {
    let (show, mut last) = (["stream", "show", name], String::new());
    let waited = until(text, async || {
        last = caller.run(&show).await?.text();
        Ok(last.contains(text))
    });
    waited.await.with_context(|| last)?;
    caller.json(&show).await
}

async fn refused(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<()> {
    let output = caller.run(args).await?;
    ensure!(output.code != 0 && output.stderr.contains(text), "{args:?}: {output:?}");
    Ok(())
}

/// The directories of the jobs with this name.
fn directories(store: &Path, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(store)?.flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&format!("{name}.")));
    Ok(own.map(|entry| entry.path()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn two_teams_share_a_scheduler_and_a_store() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams-jobs").agents(1)).await?;
    let control = teams.start_streaming().await?;
    for (caller, name) in [(&teams.a, "clicks"), (&teams.b, "orders")] {
        let run = ["stream", "run", &script(&teams, name)?, "--detach", "--cpus=0.2"];
        caller.succeed(&run).await?;
    }
    counted(&teams, "clicks", 1).await?;
    counted(&teams, "orders", 1).await?;
    let long = fs::read_to_string(teams.data.join("clicks.sql"))? + &" ".repeat(900 << 10);
    let long = teams.file("long.sql", &long)?;
    teams.a.succeed(&["stream", "plan", &long]).await?;
    refused(&teams.a, &["stream", "run", &long], "up to 65536 bytes").await?;
    each_team_has_only_its_jobs(&teams, &control).await?;
    list_shows_no_contents(&teams, &control).await?;
    snapshots_are_private_and_never_shared(&teams).await?;
    teams.stop().await
}

async fn each_team_has_only_its_jobs(teams: &Teams, control: &str) -> anyhow::Result<()> {
    let (anna, bert) = (&teams.a, &teams.b);
    let listed = anna.succeed(&["stream", "ls"]).await?;
    ensure!(listed.contains("clicks") && !listed.contains("orders"), "{listed}");
    let routes =
        ["rescale", "restart", "savepoint", "drain", "stop", "cancel"].map(|verb| ("POST", format!("/{verb}")));
    for (method, rest) in [("GET", String::new()), ("DELETE", String::new())]
        .into_iter()
        .chain(routes)
    {
        let body = if rest == "/rescale" { r#"{"workers": 2}"# } else { "" };
        let (hidden, missing) = (format!("/v1/jobs/orders{rest}"), format!("/v1/jobs/absent{rest}"));
        let (status, text) = anna.http(method, control, &hidden, body).await?;
        let expected = anna.http(method, control, &missing, body).await?;
        ensure!(
            status == 404 && (status, text.replace("orders", "absent")) == expected,
            "{hidden}: {text}"
        );
        let (status, _) = teams.lister.http(method, control, &hidden, body).await?;
        ensure!(status == if method == "GET" { 200 } else { 403 }, "{hidden}: {status}");
    }
    let clicks = teams.data.join("clicks.sql").display().to_string();
    refused(bert, &["stream", "update", &clicks], "the name `clicks` is taken").await?;
    refused(
        anna,
        &["stream", "update", &clicks, "--role=b"],
        "access grant anna run b",
    )
    .await?;
    refused(
        anna,
        &["stream", "update", &clicks, "--user=www-data"],
        "grant anna --user www-data",
    )
    .await?;
    let colleague = teams.admin.add("carl", &["--role=a", "--user=www-data"]).await?;
    for change in [
        &["stream", "restart", "clicks"][..],
        &["stream", "rescale", "clicks", "2"],
    ] {
        refused(&colleague, change, "grant carl --user daemon").await?;
    }
    refused(anna, &["stream", "cancel", "clicks?"], "no job `clicks?`").await?;
    teams
        .admin
        .succeed(&["stream", "update", &clicks, "--cpus=0.2"])
        .await?;
    let job = anna.json(&["stream", "show", "clicks"]).await?;
    ensure!(job["spec"]["role"] == "a" && job["spec"]["user"] == "daemon", "{job}");
    ensure!(job["program_version"] == 1 && job.to_string().contains(MARKER), "{job}");
    Ok(())
}

async fn list_shows_no_contents(teams: &Teams, control: &str) -> anyhow::Result<()> {
    // One job has an error that quotes its script. The other fails with one, and the scheduler has not opened its password file.
    let troubled = format!(
        "CREATE SOURCE s (page VARCHAR) WITH (connector = 'files', path = '/{MARKER}', bounded = TRUE);
         CREATE SINK o WITH (connector = 'print') AS SELECT page FROM s;"
    );
    let failing = format!(
        "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
         CREATE SINK o WITH (connector = 'kafka', brokers = '127.0.0.1:9', topic = 't', sasl = 'plain', 'sasl.user' = 'bert',
           'sasl.password_file' = '/{MARKER}') AS SELECT n FROM s;"
    );
    let mut workers = Vec::new();
    for (name, sql, sign) in [("troubled", troubled, MARKER), ("failing", failing, "failed: ")] {
        let spec =
            json!({"name": name, "sql": sql, "cpus": 0.2, "env": {"KEY": MARKER}, "restart": {"failures_max": 1}});
        let file = teams.file("spec.json", &spec.to_string())?;
        teams.b.succeed(&["stream", "run", &file, "--detach"]).await?;
        shows(&teams.b, name, sign).await?;
        workers.push(shows(&teams.b, name, MARKER).await?["attempt"]["workers"][0].clone());
    }
    let lena = &teams.lister;
    let finding = async || Ok(lena.run(&["status"]).await?.text().contains("failing"));
    until("the finding", finding).await?;
    let worker = format!("127.0.0.1:{}", workers[0]["port"]);
    let of_worker = teams.anonymous.http("GET", &worker, "/v1/status", "").await?.1;
    ensure!(
        of_worker.contains("stream show troubled") && !of_worker.contains(MARKER),
        "{of_worker}"
    );
    for seen in [
        lena.http("GET", control, "/v1/jobs", "").await?.1,
        lena.http("GET", control, "/metrics", "").await?.1,
        lena.succeed(&["stream", "ls"]).await?,
        lena.run(&["status"]).await?.text(),
        lena.succeed(&["events"]).await?,
        fs::read_to_string(teams.schedulers[0].log_file())?,
    ] {
        ensure!(seen.contains("failing") && !seen.contains(MARKER), "{seen}");
    }
    teams.b.succeed(&["stream", "cancel", "troubled"]).await.map(drop)
}

async fn snapshots_are_private_and_never_shared(teams: &Teams) -> anyhow::Result<()> {
    let (anna, bert, store) = (&teams.a, &teams.b, teams.data.join("store"));
    let owner_and_mode = |name| {
        let metadata = directories(&store, name)?.first().context("no snapshots")?.metadata()?;
        anyhow::Ok((metadata.uid(), metadata.mode() & 0o777))
    };
    let (clicks, orders) = (owner_and_mode("clicks")?, owner_and_mode("orders")?);
    ensure!(clicks.0 != orders.0 && (clicks.1, orders.1) == (0o700, 0o700));

    // The names of output files, which others can list, do not reveal the directory.
    let directory = directories(&store, "orders")?.remove(0);
    let uid = directory.extension().context("a uid")?.to_string_lossy().into_owned();
    for file in fs::read_dir(teams.data.join("orders"))? {
        let name = file?.file_name().to_string_lossy().into_owned();
        ensure!(name.contains(&uid[..16]) && !name.contains(&uid[16..]), "{name}");
    }

    // Another team takes the name of a removed job, whose directory is still there.
    anna.succeed(&["stream", "cancel", "clicks", "--forget"]).await?;
    let file = script(teams, "again")?;
    let run = ["stream", "run", &file, "--name=clicks", "--detach", "--cpus=0.2"];
    bert.succeed(&run).await?;
    counted(teams, "again", 1).await?;
    ensure!(directories(&store, "clicks")?.len() == 2);

    // The state survives a stop, and a source that has grown meanwhile.
    bert.succeed(&["stream", "stop", "orders", "--wait=25"]).await?;
    let mut input = fs::File::options().append(true).open(teams.data.join("orders.json"))?;
    std::io::Write::write_all(&mut input, b"{\"page\": \"/help\"}\n")?;
    bert.succeed(&["stream", "restart", "orders"]).await?;
    counted(teams, "orders", 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_scheduler_serves_the_roles_of_its_credential_and_survives_their_loss() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams-jobs-grants").agents(1)).await?;
    let (admin, anna, bert) = (teams.admin.clone(), teams.a.clone(), teams.b.clone());
    let principal = admin.add("streaming", &["--role=a", "--user=daemon"]).await?;
    let store = format!("--store={}", teams.data.display());
    teams
        .start_scheduler(&principal, &["streaming", "--role=a", &store])
        .await?;
    anna.retry(&["stream", "ls"]).await?;
    let (clicks, orders) = (script(&teams, "clicks")?, script(&teams, "orders")?);
    let run = ["stream", "run", &orders, "--detach", "--cpus=0.2", "--role=b"];
    refused(&admin, &run, "proffer access grant streaming run b").await?;
    admin.succeed(&["access", "grant", "streaming", "run", "b"]).await?;
    refused(&bert, &run, "proffer access grant streaming --user www-data").await?;
    admin
        .succeed(&["access", "grant", "streaming", "--user", "www-data"])
        .await?;

    // The quota of b blocks its job, but not that of a.
    admin.succeed(&["quota", "set", "b", "--limit", "cpus:0.1"]).await?;
    bert.succeed(&run).await?;
    anna.succeed(&["stream", "run", &clicks, "--detach", "--cpus=0.2"])
        .await?;
    counted(&teams, "clicks", 1).await?;
    ensure!(shows(&bert, "orders", "missing").await?["attempt"].is_null());

    admin.succeed(&["access", "revoke", "streaming", "run", "b"]).await?;
    admin.succeed(&["quota", "rm", "b"]).await?;
    let hint = "access grant streaming run b";
    shows(&admin, "orders", hint).await?;
    let scheduler = &mut teams.schedulers[0];
    ensure!(scheduler.is_running(), "{}", scheduler.log_tail());
    scheduler.kill();
    scheduler.restart()?;
    scheduler.address(DEADLINE).await?;
    shows(&admin, "orders", hint).await?;
    ensure!(shows(&anna, "clicks", "running").await?["attempt"]["number"] == 1);

    admin.succeed(&["access", "grant", "streaming", "run", "b"]).await?;
    counted(&teams, "orders", 1).await?;
    teams.stop().await
}
