//! No token crosses the network in clear: the TLS of control ports and of streaming workers, between hosts.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use proffer_identity::{AGENT_NAME, MASTER_NAME, SCHEDULER_NAME, scheduler_name};
use proffer_tests::capture::Capture;
use proffer_tests::site::{JOBS_PORT, Layout, MASTER_PORT, SERVICES_PORT, STREAMING_PORT, Site};
use proffer_tests::{Caller, cluster, credential, until};
use tokio::process::Command;

const LAYOUT: Layout = Layout {
    name: "control-tls",
    hosts: &[
        ("n1", &["m1", "s1", "b1", "j1"]),
        ("n2", &["m2", "s2", "b2"]),
        ("n3", &["m3", "a1"]),
    ],
    master_flags: &[],
};
const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
const WORKER_PORTS: std::ops::Range<u16> = 31000..31050;
/// The control port of the scheduler that the team runs itself. Its standbys have the next ones.
const TEAM_PORT: u16 = 8100;
const SCRIPT: &str = "CREATE SOURCE bids (auction BIGINT) WITH (connector = 'generator', kind = 'bids', rate = 10);
    CREATE SINK out WITH (connector = 'print') AS SELECT auction FROM bids;";

#[test]
#[ignore = "run by .ci/run teams"]
fn no_token_crosses_the_network_in_clear() -> anyhow::Result<()> {
    LAYOUT.run(async |site: &mut Site| {
        let capture = Capture::start(&site.hosts, &HOSTS)?;
        save_ca(site).await?;
        run_workloads(site).await?;
        use_control_ports(site).await?;
        only_its_owner_trusts_a_teams_scheduler(site).await?;
        let captured = capture.finish();
        ensure!(captured.credentials.is_empty(), "{captured:?}");
        let ports = BTreeSet::from([MASTER_PORT, 5051, SERVICES_PORT, JOBS_PORT, STREAMING_PORT, TEAM_PORT]);
        ensure!(captured.tls_ports.is_superset(&ports), "{captured:?}");
        ensure!(captured.tls_ports.range(WORKER_PORTS).next().is_some(), "{captured:?}");

        // The capture finds a token that is sent in clear.
        let capture = Capture::start(&site.hosts, &HOSTS)?;
        plaintext_is_refused(site).await?;
        let found = capture.finish().credentials;
        ensure!(
            found
                .iter()
                .any(|(sign, _, port)| (*sign, *port) == ("pfr_principal", JOBS_PORT))
        );

        an_upgraded_scheduler_accepts_plaintext_until_it_is_turned_off(site).await?;
        certificates_follow_a_new_key(site).await
    })
}

async fn save_ca(site: &Site) -> anyhow::Result<()> {
    let certificate = site.admin.succeed(&["access", "ca"]).await?;
    Ok(std::fs::write(site.directory.join("ca.pem"), certificate)?)
}

/// Returns the status of a request over TLS, or `000` if the server is not verified under this name.
async fn curl(site: &Site, caller: &Caller, name: &str, address: &str, path: &str) -> anyhow::Result<String> {
    let token = caller.token().context("a token")?;
    let mut curl = Command::new("curl");
    curl.args([
        "-q",
        "--silent",
        "--noproxy",
        "*",
        "--max-time",
        "30",
        "--output",
        "/dev/null",
    ])
    .args(["--write-out", "%{http_code}", "--cacert"])
    .arg(site.directory.join("ca.pem"))
    .args(["--connect-to", &format!("::{address}")])
    .args(["-H", &format!("Authorization: Bearer {token}")])
    .arg(format!("https://{name}{path}"));
    Ok(String::from_utf8(curl.output().await.context("curl")?.stdout)?)
}

async fn run_workloads(site: &Site) -> anyhow::Result<()> {
    let file = |name: &str, text: &str| {
        let path = site.data.join(name);
        std::fs::write(&path, text).map(|()| path.display().to_string())
    };
    let (service, script) = (
        file("web.yaml", "{id: web, command: sleep 1000}")?,
        file("bids.sql", SCRIPT)?,
    );
    std::fs::create_dir(site.data.join("upload"))?;
    file("upload/input", "text")?;
    let upload = site.data.join("upload").display().to_string();
    let control = site.address("s2", SERVICES_PORT);
    for command in [
        &["service", "run", &service, "--control", &control][..],
        &["job", "run", "--name=cat", "--upload", &upload, "--", "cat", "input"],
        &["stream", "run", "--detach", &script],
    ] {
        site.user.succeed(command).await?;
    }
    site.user.retry(&["stream", "savepoint", "bids"]).await?;
    site.user.retry(&["stream", "logs", "bids"]).await?;
    site.user.succeed(&["stream", "stop", "bids"]).await?;
    site.user.retry(&["stream", "restart", "bids"]).await.map(drop)
}

async fn use_control_ports(site: &Site) -> anyhow::Result<()> {
    let collector = site.admin.add("prometheus", &["--grant", "metrics"]).await?;
    for (scheduler, port, command) in [
        (
            "s1",
            SERVICES_PORT,
            &["service", "render", "--template=nginx", "--out=-"][..],
        ),
        ("s2", SERVICES_PORT, &["service", "show", "web"]),
        ("b1", JOBS_PORT, &["job", "ls"]),
        ("b2", JOBS_PORT, &["job", "ls"]),
        ("j1", STREAMING_PORT, &["stream", "show", "bids"]),
    ] {
        let control = site.address(scheduler, port);
        site.user.succeed(&[command, &["--control", &control]].concat()).await?;
        let status = curl(site, &collector, SCHEDULER_NAME, &control, "/metrics").await?;
        ensure!(status == "200" || status == "307", "{scheduler}: {status}");
    }
    // Two of them forward the request to the leader.
    for master in LAYOUT.all('m') {
        let address = site.address(master, MASTER_PORT);
        let status = curl(site, &site.user, &address, &address, "/ui/").await?;
        ensure!(status == "200", "{master}: {status}");
    }
    Ok(())
}

/// Starts a scheduler with the team's token, on a host without an agent, and returns its control port.
fn start_teams_scheduler(site: &mut Site, port: u16, flags: &str) -> anyhow::Result<String> {
    let (program, control) = (cluster::built("proffer-under-test")?, site.address("s2", port));
    let (program, name) = (program.display(), credential::PRINCIPAL);
    let token = site.user.token().context("a token")?;
    let flags = format!("--name={name} --role=web --user=nobody --control={control} {flags}");
    let line = format!("PROFFER_CREDENTIAL={token} exec {program} services {flags}");
    site.shell("n2", &format!("team-{port}"), &line)?;
    Ok(control)
}

async fn only_its_owner_trusts_a_teams_scheduler(site: &mut Site) -> anyhow::Result<()> {
    let control = start_teams_scheduler(site, TEAM_PORT, "")?;
    let list = ["service", "ls", "--control", &control];
    site.user.retry(&list).await?;
    let refused = site.admin.run(&list).await?.text();
    ensure!(refused.contains("Nothing was sent"), "{refused}");
    let chosen = [&list[..], &["--framework", credential::PRINCIPAL]].concat();
    site.admin.retry(&chosen).await?;
    let own = scheduler_name(credential::PRINCIPAL);
    for name in [
        &*own,
        SCHEDULER_NAME,
        &scheduler_name("services"),
        MASTER_NAME,
        AGENT_NAME,
        &site.ip("s2"),
    ] {
        let status = curl(site, &site.user, name, &control, "/v1/services").await?;
        ensure!(status == if name == own { "200" } else { "000" }, "{name}: {status}");
    }
    Ok(())
}

async fn plaintext_is_refused(site: &Site) -> anyhow::Result<()> {
    let worker = async || {
        for port in WORKER_PORTS {
            let address = site.address("a1", port);
            if let Ok((status, text)) = site.user.http("GET", &address, "/v1/status", "").await {
                ensure!(status == 403 && text.contains("requires TLS"), "{status} {text}");
                return Ok(true);
            }
        }
        Ok(false)
    };
    until("the worker", worker).await?;
    for (scheduler, port) in [
        ("s1", SERVICES_PORT),
        ("s2", SERVICES_PORT),
        ("b1", JOBS_PORT),
        ("j1", STREAMING_PORT),
    ] {
        let (status, text) = site
            .user
            .http("GET", &site.address(scheduler, port), "/metrics", "")
            .await?;
        ensure!(
            status == 403 && text.contains("requires TLS"),
            "{scheduler}: {status} {text}"
        );
    }
    Ok(())
}

async fn an_upgraded_scheduler_accepts_plaintext_until_it_is_turned_off(site: &mut Site) -> anyhow::Result<()> {
    let status_of_standby = async |site: &mut Site, number, flags| {
        let control = start_teams_scheduler(site, TEAM_PORT + number, flags)?;
        let get = || site.user.http("GET", &control, "/v1/services", "");
        until("the standby", async || Ok(get().await.is_ok())).await?;
        anyhow::Ok(get().await?.0)
    };
    ensure!(status_of_standby(site, 1, "--allow-plaintext=all").await? == 307);
    // The state of an older release lacks this key.
    let namespace = format!("services/{}", credential::PRINCIPAL);
    site.admin.succeed(&["state", "rm", &namespace, "control-tls"]).await?;
    ensure!(status_of_standby(site, 2, "").await? == 307);
    ensure!(status_of_standby(site, 3, "--allow-plaintext=loopback").await? == 403);
    Ok(())
}

async fn certificates_follow_a_new_key(site: &Site) -> anyhow::Result<()> {
    let capture = Capture::start(&site.hosts, &HOSTS)?;
    // Unlike a principal's token, a copy of the administrator's does not follow the rotation.
    let operator = site.admin.add("operator", &["--grant", "admin"]).await?;
    operator.succeed(&["access", "rotate-key"]).await?;
    let file = format!("@{}/m1/work/admin", site.directory.display());
    let reload = || Caller::new("admin", &site.masters, Some(&file));
    until("a new token", async || {
        Ok(reload().is_ok_and(|new| new.token() != site.admin.token()))
    })
    .await?;
    let admin = reload()?;
    for (command, scheduler, port) in [("service", "s2", SERVICES_PORT), ("job", "b1", JOBS_PORT)] {
        let control = site.address(scheduler, port);
        admin.retry(&[command, "ls", "--control", &control]).await?;
    }
    let captured = capture.finish();
    ensure!(captured.credentials.is_empty(), "{captured:?}");
    Ok(())
}
