//! Batch jobs of several teams: equal names, an administrator's changes, and the owners of schedules.

use anyhow::ensure;
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};

/// Runs a command that must fail with a text.
async fn refused(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<()> {
    let output = caller.run(args).await?.text();
    ensure!(
        output.contains("proffer: ") && output.contains(text),
        "{args:?}: {output}"
    );
    Ok(())
}

async fn until_printed(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<()> {
    until(text, async || Ok(caller.run(args).await?.text().contains(text))).await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn two_teams_each_have_a_job_with_one_name() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams-batch-names")).await?;
    teams.start_jobs().await?;
    let Teams { admin, a, b, .. } = &teams;
    let job = "{name: nightly, cpus: 0.1, outputs: [out], command: id -un | tee out}";
    let file = teams.file("nightly.yaml", job)?;
    for member in [a, b] {
        ensure!(member.succeed(&["job", "run", &file, "--wait"]).await? == "nightly.1\n");
    }
    for (member, id, user) in [(a, "a/nightly.1", "daemon\n"), (b, "b/nightly.1", "www-data\n")] {
        ensure!(member.succeed(&["job", "logs", "nightly"]).await? == user);
        ensure!(admin.succeed(&["job", "logs", id]).await? == user);
        ensure!(admin.json(&["job", "tasks", id]).await?[0]["attempts"] == 1);
        ensure!(admin.succeed(&["why", id]).await?.contains("succeeded"));
    }
    for verb in ["cancel", "retry", "rm", "wait"] {
        refused(admin, &["job", verb, "nightly"], "a/nightly or b/nightly").await?;
    }
    refused(admin, &["job", "run", &file], "--role a or --role b").await?;
    refused(admin, &["logs", "nightly.1.main.0"], "(team b)").await?;
    let complete = ["completions", "bash", "--names", "proffer", "job", "show", "b/"];
    ensure!(admin.succeed(&complete).await? == "b/nightly\nb/nightly.1\n");
    let page = async |caller: &Caller, name: &str| {
        let (_, list) = caller.http("GET", &teams.master, "/ui/jobs", "").await?;
        let link = list
            .split('"')
            .find(|link| link.starts_with("/ui/jobs/") && link.ends_with(name));
        anyhow::Ok(
            caller
                .http("GET", &teams.master, link.unwrap_or("/ui/jobs"), "")
                .await?
                .1,
        )
    };
    let mut task_ids = Vec::new();
    for member in [a, b] {
        let tasks = member.json(&["job", "tasks", "nightly"]).await?;
        task_ids.extend(tasks[0]["task_id"].as_str().map(str::to_owned));
    }
    let has_task = async || Ok(page(admin, "b%2Fnightly").await?.contains(&task_ids[1]));
    until("the page of b's job", has_task).await?;
    ensure!(!page(admin, "b%2Fnightly").await?.contains(&task_ids[0]));

    // The administrator changes neither the Unix user nor the owner.
    ensure!(admin.succeed(&["job", "run", &file, "--role=b", "--wait"]).await? == "b/nightly.2\n");
    ensure!(b.succeed(&["job", "logs", "nightly.2"]).await? == "www-data\n");
    ensure!(b.json(&["job", "show", "nightly"]).await?["submitted_by"] == "bert");
    let widened = teams.file("widened.yaml", &job.replace("cpus", "user: daemon, cpus"))?;
    let reason = "bert may not run as the Unix user daemon";
    refused(admin, &["job", "run", &widened, "--role=b"], reason).await?;
    refused(
        admin,
        &["job", "retry", "b/nightly", "--index=0", "--file", &widened],
        reason,
    )
    .await?;

    b.succeed(&["job", "rm", "nightly"]).await?;
    refused(b, &["job", "show", "nightly"], "no job or run").await?;
    let directory = teams.data.join("download").display().to_string();
    admin
        .succeed(&["job", "download", "nightly", "--to", &directory])
        .await?;
    ensure!(std::fs::read_to_string(format!("{directory}/out"))? == "daemon\n");
    ensure!(b.succeed(&["job", "run", &file]).await? == "nightly.3\n");
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_schedule_stops_when_its_owner_may_no_longer_run_it() -> anyhow::Result<()> {
    let mut teams = Teams::start(Cluster::builder("teams-batch-owners")).await?;
    teams.start_jobs().await?;
    let Teams { admin, a, .. } = &teams;
    let alma = admin.add("alma", &["--role=a", "--user=daemon"]).await?;
    let job = "{name: often, cpus: 512, command: 'true', schedule: {cron: '* * * * * *', overlap: replace}}";
    let (file, show) = (teams.file("often.yaml", job)?, ["job", "show", "often"]);
    let latest_run = async || anyhow::Ok(admin.json(&show).await?["run"].as_u64());
    let created = a.run(&["job", "run", &file]).await?;
    ensure!(created.code == 0 && !created.stderr.contains("replaced"), "{created:?}");
    refused(
        admin,
        &["job", "run", &file, "--name=a/often"],
        "`--name often --role a`",
    )
    .await?;
    for flags in [&[][..], &["--name", "often", "--role", "a"]] {
        let replaced = admin.run(&[&["job", "run", &file], flags].concat()).await?;
        let notice = "replaced the schedule often of the team a, which was `* * * * * *`";
        ensure!(
            replaced.stdout == "often\n" && replaced.stderr.contains(notice),
            "{replaced:?}"
        );
    }
    for verb in ["pause", "start", "resume"] {
        admin.succeed(&["job", verb, "often"]).await?;
    }
    ensure!(admin.json(&show).await?["schedule"]["owner"] == "anna");

    admin.succeed(&["access", "revoke", "anna", "--user=daemon"]).await?;
    for verb in ["start", "resume"] {
        refused(
            admin,
            &["job", verb, "often"],
            "anna may not run as the Unix user daemon",
        )
        .await?;
    }
    let stopped_at = latest_run().await?;
    until_printed(&alma, &["status"], "The schedule often is stopped").await?;
    ensure!(latest_run().await? == stopped_at);
    admin.succeed(&["access", "grant", "anna", "--user=daemon"]).await?;
    until("a run after the grant", async || Ok(latest_run().await? > stopped_at)).await?;

    admin.access().remove("anna").await?;
    until_printed(&alma, &show, "anna was removed").await?;
    ensure!(alma.succeed(&show).await?.contains("`proffer job take-over often`"));
    let stopped_at = latest_run().await?;
    alma.succeed(&["job", "take-over", "often"]).await?;
    until("a run of the new owner", async || Ok(latest_run().await? > stopped_at)).await?;
    ensure!(alma.json(&show).await?["submitted_by"] == "alma");

    admin
        .succeed(&["access", "renew", "alma", "--ttl=1s", "--grace=0s"])
        .await?;
    until_printed(admin, &show, "all tokens of alma have expired").await?;
    admin.succeed(&["access", "renew", "alma", "--ttl=none"]).await?;
    admin.succeed(&["job", "resume", "often"]).await?;
    teams.stop().await
}
