//! Learned membership: programs follow new masters and a new key, and no second cluster goes unnoticed.

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_identity::Token;
use proffer_sdk::CREDENTIAL_VARIABLE;
use proffer_sdk::operator::GroupClient;
use proffer_tests::{Caller, Cluster, DEADLINE, require_isolation, scheduler, until};
use rustix::process::Signal;
use serde_json::Value;

use crate::masters::command;

/// Starts a services scheduler whose credential is in a variable.
async fn start_scheduler(
    cluster: &mut Cluster,
    name: &str,
    credential: &str,
    has_state_directory: bool,
) -> anyhow::Result<LocalProcess> {
    let masters = cluster.addresses();
    let args = ["services", "--role=web", "--user=nobody", "--dns=127.0.0.1:0"];
    let mut spec = scheduler::spec(cluster, &masters, name, &args);
    // As under its unit, a restarted scheduler keeps its address, by which the masters know it.
    spec.args.retain(|arg| !arg.starts_with("--control="));
    spec.args
        .push(format!("--control=127.0.0.1:{}", proffer_tests::cluster::free_port()?));
    spec.environment = vec![(CREDENTIAL_VARIABLE.to_owned(), credential.to_owned())];
    if has_state_directory {
        let directory = spec.directory.display().to_string();
        spec.environment.push(("STATE_DIRECTORY".to_owned(), directory));
    }
    Ok(scheduler::start(spec).await?.0)
}

async fn add_master(cluster: &mut Cluster, name: &str) -> anyhow::Result<(LocalProcess, String)> {
    let masters = cluster.addresses();
    let (process, address) = cluster.start_extra_master(name, &[format!("--join={masters}")]).await?;
    command(&masters, &["add", &address]).await?;
    Ok((process, address))
}

async fn findings(caller: &Caller, kind: &str) -> anyhow::Result<Option<Vec<Value>>> {
    let report = caller.run(&["status", "--json"]).await?;
    let report: Value = serde_json::from_str(&report.stdout).unwrap_or_default();
    let mut findings = report["findings"].as_array().cloned();
    findings
        .iter_mut()
        .for_each(|all| all.retain(|finding| finding["kind"] == kind));
    Ok(findings)
}

/// Waits for this number of findings of a kind.
pub(crate) async fn wait_for_findings(caller: &Caller, kind: &str, count: usize) -> anyhow::Result<Vec<Value>> {
    let mut found = None;
    until(&format!("{count} of the finding {kind}"), async || {
        found = findings(caller, kind).await?.filter(|found| found.len() == count);
        Ok(found.is_some())
    })
    .await?;
    found.context("the wait has ended")
}

async fn run_remedy(caller: &Caller, finding: &Value) -> anyhow::Result<String> {
    let command = finding["command"].as_str().context("a command")?;
    caller.retry(&Vec::from_iter(command.split(' ').skip(1))).await
}

/// Kills the first master, and leaves only the key in its work directory.
fn empty_first_master(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.master().kill();
    let work = cluster.local().master_work_directory(0);
    let key = std::fs::read(work.join("cluster.key"))?;
    std::fs::remove_dir_all(&work)?;
    std::fs::create_dir(&work)?;
    Ok(std::fs::write(work.join("cluster.key"), key)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn all_masters_are_replaced_without_a_changed_setting() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("replaced").as_administrator().masters(3);
    let mut cluster = builder.agent_arg("--service-dns=auto").start().await?;
    let original = cluster.addresses();
    let admin = cluster.administrator()?;
    let token = admin.succeed(&["access", "add", "services", "--scheduler"]).await?;
    let mut services = start_scheduler(&mut cluster, "services", &token, true).await?;
    let mut client = admin.operator();
    client.get_agents().await?;
    admin.retry(&["service", "ls"]).await?;

    let (_successor, address) = add_master(&mut cluster, "successor").await?;
    for (index, master) in original.split(',').enumerate() {
        command(&address, &["rm", master]).await?;
        cluster.local().kill_master(index);
    }
    ensure!(client.get_master().await?.master_info.is_some());
    for process in [&mut services, cluster.agent(0)] {
        process.kill();
        process.restart()?;
    }

    // The DNS server has a new port now.
    let admin = Caller::new("admin", &address, admin.token())?;
    let file = cluster.local().directory().join("web.yaml");
    std::fs::write(&file, "{id: web, command: exec sleep 1000, cpus: 0.1, mem: 32}")?;
    admin.retry(&["service", "run", &file.display().to_string()]).await?;
    admin
        .retry(&["run", "--", "getent", "hosts", "web.web.proffer"])
        .await?;

    // A command in a task, like that of the ingress, has only the original addresses.
    let known = admin
        .succeed(&["run", "--", "printenv", "PROFFER_KNOWN_MASTERS"])
        .await?;
    let mut in_task = admin.command(&["service", "ls", "--master", &original]);
    let output = in_task.env("PROFFER_KNOWN_MASTERS", known.trim()).output().await?;
    ensure!(output.status.success(), "{output:?}");

    services.kill();
    cluster.expect_error("removed from the group");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn an_emptied_first_master_returns_to_its_group() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("emptied").as_administrator().agents(0).start().await?;
    let mut others = [
        add_master(&mut cluster, "second").await?,
        add_master(&mut cluster, "third").await?,
    ];
    let first = cluster.administrator()?;
    let admin = Caller::new("admin", &others[0].1, first.token())?;

    // While the group is silent, the master founds a cluster. It stops at the first contact.
    empty_first_master(&mut cluster)?;
    others.iter_mut().for_each(|(master, _)| master.signal(Signal::STOP));
    cluster.restart_master().await?;
    first.retry(&["agents"]).await?;
    others.iter_mut().for_each(|(master, _)| master.signal(Signal::CONT));
    ensure!(
        cluster
            .master()
            .wait(DEADLINE)
            .await
            .is_some_and(|status| !status.success())
    );
    ensure!(
        cluster
            .master()
            .log_tail()
            .contains("another cluster with the same key")
    );

    // It stays down without further contact, until the operator chooses its cluster.
    others.iter_mut().for_each(|(master, _)| master.signal(Signal::STOP));
    cluster.master().restart()?;
    ensure!(
        cluster
            .master()
            .wait(DEADLINE)
            .await
            .is_some_and(|status| !status.success())
    );
    std::fs::remove_file(cluster.local().master_work_directory(0).join("rival-group"))?;
    cluster.restart_master().await?;
    first.retry(&["agents"]).await?;

    // The other choice.
    empty_first_master(&mut cluster)?;
    others.iter_mut().for_each(|(master, _)| master.signal(Signal::CONT));
    admin.retry(&["agents"]).await?;
    cluster.restart_master().await?;
    let mut group = GroupClient::new(admin.masters());
    until("a reachable learner", async || {
        let masters = group.list().await?.masters;
        Ok(masters.len() == 4 && masters.iter().filter(|master| master.reachable()).count() == 3)
    })
    .await?;
    let learner = wait_for_findings(&admin, "master-unpromoted", 1).await?;
    run_remedy(&admin, &learner[0]).await?;
    admin.retry(&["status", "--strict"]).await?;
    ensure!(group.list().await?.masters.len() == 3);

    drop(others);
    for expected in [
        "another cluster",
        "this master belongs to cluster",
        "had this address before",
    ] {
        cluster.expect_error(expected);
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_and_schedulers_refuse_the_masters_of_two_clusters() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("two").as_administrator().agents(0).start().await?;
    let (mut other, address) = cluster.start_extra_master("other", &[]).await?;
    let both = format!("{},{address}", cluster.addresses());
    let admin = Caller::new("admin", &both, cluster.administrator()?.token())?;
    // On a busy machine, one master may answer too late.
    until("the command to refuse", async || {
        let output = admin.run(&["status"]).await?;
        Ok(output.code == 1 && output.stderr.contains("belong to different clusters"))
    })
    .await?;
    until("the scheduler to refuse", async || {
        let started = scheduler::start(scheduler::spec(&mut cluster, &both, "services", &["services"])).await;
        Ok(started.is_err_and(|error| format!("{error:#}").contains("belong to different clusters")))
    })
    .await?;
    admin.succeed(&["masters", "ls", "-m", &address]).await?;
    other.kill();
    admin.succeed(&["status"]).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn credentials_follow_a_rotation_or_are_reported() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("renewed").as_administrator().agents(2).start().await?;
    let admin = cluster.administrator()?;
    let token = admin.succeed(&["access", "add", "services", "--scheduler"]).await?;
    crate::access::secrets::put(&cluster.addresses(), "all/token", &token).await?;
    let mut forgetful = start_scheduler(&mut cluster, "forgetful", &token, false).await?;
    admin.retry(&["service", "ls"]).await?;
    let mut standby = start_scheduler(&mut cluster, "standby", &token, true).await?;
    until("the standby to connect", async || {
        Ok(standby.log_tail().contains("serves TLS"))
    })
    .await?;
    cluster.agent(1).kill();

    crate::succeed(&cluster.addresses(), &["access", "rotate-key"]).await?;
    let admin = cluster.administrator()?;
    let stale = wait_for_findings(&admin, "credential-stale", 2).await?;
    let of_scheduler = stale.iter().find(|finding| finding["names"][0] == "services");
    let of_scheduler = of_scheduler.context("the scheduler is named")?;
    let volumes = admin.run(&["volumes", "ls"]).await?;
    ensure!(volumes.stderr.contains("volumes of unreachable agents"), "{volumes:?}");
    let secret = admin
        .succeed(&["run", "--secret=TOKEN=all/token", "--", "printenv", "TOKEN"])
        .await?;
    ensure!(secret.trim().parse::<Token>()?.pin == cluster.authority()?.pin());

    // The standby restarts with its original token, and takes over.
    standby.kill();
    standby.restart()?;
    forgetful.kill();
    admin.retry(&["service", "ls"]).await?;
    wait_for_findings(&admin, "credential-stale", 1).await?;
    let away = wait_for_findings(&admin, "standby-away", 1).await?;
    ensure!(away[0]["severity"] == "warn", "{away:?}");

    // A new leader misses the other process too. Its replacement starts before its token file exists.
    cluster.restart_master().await?;
    wait_for_findings(&admin, "standby-away", 1).await?;
    let file = cluster.local().directory().join("renewed.token");
    let mut renewed = start_scheduler(&mut cluster, "renewed", &format!("@{}", file.display()), false).await?;
    std::fs::write(&file, run_remedy(&admin, of_scheduler).await?)?;
    until("the token to be read", async || {
        Ok(renewed.log_tail().contains("serves TLS"))
    })
    .await?;
    wait_for_findings(&admin, "standby-away", 0).await?;

    renewed.kill();
    standby.kill();
    cluster.restart_agent(1).await?;
    cluster.stop().await
}
