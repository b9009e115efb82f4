//! Capabilities, rlimits, registry logins and secrets inside texts, in a service, a batch job and `proffer run`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, Teams, require_isolation, until};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::deployments::{expect, put_secret, service};

const PROBE: &str = "echo $URL $(ulimit -Sn) $(ulimit -Hn) $(grep CapEff /proc/self/status); cat conf; true";
const URL: &str = "db://app:{{secret.a/db | url}}@db";
const PROBED: &str = "db://app:hunter%40%2F%222@db 100 200 CapEff: 0000000000002000";
const FILE: &str = r#"password: "hunter@/\"2""#;

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn tasks_get_their_options_within_the_bounds_of_the_agent() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("container-options")
        .agent_arg("--allow-capabilities=NET_RAW=a")
        .agent_arg("--max-rlimits=nofile=200");
    let mut teams = Teams::start(builder).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    put_secret(&teams, "a/db", "hunter@/\"2").await?;
    let anna = &teams.a;

    let flags = format!(
        "run --cpus=100m --mem=64Mi --capability=NET_RAW --rlimit=nofile=100:200 -e URL={}",
        URL.replace(' ', "")
    );
    let output = anna
        .run(&Vec::from_iter(flags.split(' ').chain(["--", "sh", "-c", PROBE])))
        .await?;
    ensure!(output.text().contains(PROBED), "{output:?}");
    expect(
        &teams.b,
        "run -e A=x{{secret.a/db}} -- env",
        1,
        &["not a secret of role b"],
    )
    .await?;

    let mut fields = json!({
        "command": PROBE, "cpus": "100m", "mem": "64Mi", "kill_grace_seconds": "1s", "env": {"URL": URL},
        "files": [{"path": "conf", "content": "password: {{secret.a/db | json}}\n"}],
        "capabilities": ["NET_RAW"], "rlimits": {"nofile": {"soft": 100, "hard": 200}},
    });
    let job = teams.file("job.json", &fields.to_string())?;
    expect(anna, &format!("job run {job} --name probe --wait=30"), 0, &[]).await?;
    expect(anna, "job logs probe", 0, &[PROBED, FILE]).await?;
    expect(
        &teams.b,
        &format!("job plan {job} --name probe"),
        0,
        &["--allow-capabilities"],
    )
    .await?;

    fields["command"] = format!("{PROBE}; touch ready; exec sleep 1000").into();
    fields["readiness"] = json!({"command": "test -e ready", "interval_seconds": "200ms"});
    fields["on_secret_change"] = "restart".into();
    let run = format!("service run {} --wait=30", service(&teams, "web", &fields)?);
    expect(anna, &run, 0, &[]).await?;
    expect(anna, "service logs web", 0, &[PROBED, FILE]).await?;
    for line in ["service inspect web", "job show probe -o json", "tasks -o json"] {
        ensure!(!expect(anna, line, 0, &[]).await?.contains("hunter"), "{line}");
    }
    put_secret(&teams, "a/db", "changed").await?;
    expect(anna, "service wait web --within 30s", 0, &[]).await?;
    expect(anna, "service logs web", 0, &["db://app:changed@db"]).await?;

    // An update in place first confirms that the instance's own agent allows the new limit.
    fields["update"] = json!({"over_capacity": 0, "minimum_healthy": 0, "min_ready_seconds": 0});
    fields["rlimits"]["core"] = 0.into();
    service(&teams, "web", &fields)?;
    expect(anna, &run, 0, &[]).await?;
    fields["rlimits"]["nofile"] = 201.into();
    service(&teams, "web", &fields)?;
    expect(anna, &run, 5, &["nofile above 200 (--max-rlimits)"]).await?;

    // Without instances the change is admitted. The instance must still not start beside its volume.
    let mut store = json!({"command": "exec sleep 1000", "volumes": [{"persistent": {"size": 16}, "path": "data"}], "persistence": {"scale_down": "keep"}});
    let run = format!("service run {}", service(&teams, "store", &store)?);
    expect(anna, &format!("{run} --wait=30"), 0, &[]).await?;
    expect(anna, "service scale store 0 --wait=30", 0, &[]).await?;
    store["rlimits"] = json!({"nofile": 201});
    service(&teams, "store", &store)?;
    expect(anna, &format!("{run} --wait=3"), 1, &[]).await?;
    let shown = expect(anna, "service show store", 0, &["nofile above 200"]).await?;
    ensure!(!shown.contains("RLMT_NOFILE"), "{shown}");

    expect(anna, "secret rm a/db", 0, &["the service web uses"]).await?;
    teams.stop().await
}

/// A registry that asks for a login, and then is rate-limiting.
async fn serve_busy_registry(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let head = String::from_utf8_lossy(stream.fill_buf().await.unwrap_or_default());
        // ada:secret
        let status = if head.contains("Basic YWRhOnNlY3JldA==") {
            "429 Too Many Requests\r\nRetry-After: 100"
        } else {
            "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\""
        };
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        let _ = stream.write_all(response.as_bytes()).await;
    }
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_pull_uses_the_login_of_its_team_and_reports_a_rate_limit() -> anyhow::Result<()> {
    require_isolation!();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(serve_busy_registry(listener));
    let mut teams = Teams::start(Cluster::builder("registry-login")).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    let login = json!({"auths": {&address: {"username": "ada", "password": "secret"}}});
    put_secret(&teams, "a/login", &login.to_string()).await?;
    let anna = &teams.a;

    let image = format!("{address}/app:1");
    let run = format!("run --cpus=0.1 --image={image} --image-pull-secret=a/login");
    expect(&teams.b, &run, 1, &["not a secret of role b"]).await?;
    let file = service(&teams, "web", &json!({"image": image, "image_pull_secret": "a/login"}))?;
    expect(anna, &format!("service run {file}"), 0, &[]).await?;
    expect(anna, &format!("{run} --detach --name=pull"), 0, &[]).await?;

    let mut attached = anna
        .command(&Vec::from_iter(run.split(' ')))
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(attached.stderr.take().context("a pipe")?).lines();
    let reported = async {
        while !lines
            .next_line()
            .await?
            .context("the command has exited")?
            .contains("rate-limiting")
        {}
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(40), reported).await??;
    for line in ["service show web", "job show pull"] {
        until(line, async || {
            Ok(expect(anna, line, 0, &[]).await?.contains("rate-limiting"))
        })
        .await?;
    }
    attached.kill().await?;
    teams.stop().await
}
