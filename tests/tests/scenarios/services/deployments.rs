//! The reports of deployments, their checks, and the jobs that name a service.

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::{Value, json};

/// Starts a cluster whose agent publishes another address than 127.0.0.1.
pub(super) async fn start(name: &str) -> anyhow::Result<Teams> {
    let mut teams = Teams::start(Cluster::builder(name).agent_address([127, 0, 0, 2].into())).await?;
    teams.start_services().await?;
    Ok(teams)
}

pub(super) async fn put_secret(teams: &Teams, name: &str, value: &str) -> anyhow::Result<()> {
    let value = std::fs::File::open(teams.file("secret", value)?)?;
    let output = teams.a.command(&["secret", "put", name]).stdin(value).output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Writes a small service that stops and restarts quickly, and returns its path.
pub(super) fn service(teams: &Teams, id: &str, fields: &Value) -> anyhow::Result<String> {
    let mut spec = json!({"id": id, "mem": 64, "kill_grace_seconds": 1, "update": {"min_ready_seconds": 0}});
    let all = spec.as_object_mut().context("a map")?;
    all.extend(fields.as_object().context("a map")?.clone());
    teams.file(&format!("{id}.json"), &spec.to_string())
}

/// Runs a command line, which must have this exit code and print these texts.
pub(super) async fn expect(caller: &Caller, line: &str, code: i32, texts: &[&str]) -> anyhow::Result<String> {
    let output = caller.run(&Vec::from_iter(line.split(' '))).await?;
    let has_texts = texts.iter().all(|text| output.text().contains(text));
    ensure!(output.code == code && has_texts, "{line}: {output:?}");
    Ok(output.text())
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_pipeline_plans_applies_and_removes_a_service() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("deployment-pipeline").await?;
    let anna = &teams.a;
    let file = service(&teams, "web", &json!({"command": "exec sleep 1000"}))?;
    let (plan, run) = (
        format!("service plan {file} --detailed-exitcode"),
        format!("service run {file} --wait"),
    );
    expect(anna, &plan, 8, &["web is new"]).await?;
    expect(anna, &run, 0, &["web: version 1\n"]).await?;
    expect(anna, &plan, 0, &["unchanged"]).await?;
    expect(anna, &run, 0, &["web: version 1, unchanged", "1 of 1 ready"]).await?;
    ensure!(anna.json(&["service", "versions", "web"]).await?[1].is_null());
    expect(anna, "service wait web --within 1m", 0, &["1 of 1 ready"]).await?;

    service(&teams, "web", &json!({"command": "exec sleep 1000", "cpus": 512}))?;
    expect(anna, &plan, 9, &["cannot place"]).await?;
    service(&teams, "web", &json!({"command": "exec sleep 1000", "instances": 5000}))?;
    expect(anna, &plan, 9, &["after the planned", "less than"]).await?;
    let update = json!({"min_ready_seconds": 1});
    service(
        &teams,
        "web",
        &json!({"command": "echo no such table >&2; exit 3", "update": update}),
    )?;
    let evidence = [
        "version 2 was rolled back",
        "the last output of the task web.",
        "no such table",
    ];
    expect(anna, &run, 1, &evidence).await?;
    expect(anna, "service wait web", 1, &evidence).await?;
    expect(anna, "service show web", 0, &["reverted because"]).await?;
    service(&teams, "web", &json!({"command": "exec sleep 1000"}))?;
    expect(anna, &plan, 0, &["unchanged"]).await?;
    expect(anna, &run, 0, &["version 4"]).await?;
    expect(anna, "service wait web", 0, &[]).await?;
    let shown = expect(anna, "service show web", 0, &[]).await?;
    ensure!(!shown.contains("reverted because"), "{shown}");

    let mut fields = json!({"command": "echo got $KEY; exec sleep 1000", "env": {"KEY": "{{secret.a/key}}"}});
    service(&teams, "web", &fields)?;
    expect(anna, &plan, 9, &["`proffer secret put a/key`"]).await?;
    put_secret(&teams, "a/key", "one").await?;
    expect(anna, &run, 0, &[]).await?;
    put_secret(&teams, "a/key", "two").await?;
    fields["on_secret_change"] = "restart".into();
    service(&teams, "web", &fields)?;
    expect(anna, &plan, 8, &["replaces 1"]).await?;
    expect(anna, &run, 0, &[]).await?;
    expect(anna, "service logs web", 0, &["got two"]).await?;
    expect(anna, "service scale web 2", 0, &[]).await?;
    expect(
        anna,
        "service rollback web",
        0,
        &["`proffer service scale web 2` returns to 2"],
    )
    .await?;

    let listed = async |role: &str| teams.admin.json(&["service", "ls", "--role", role]).await;
    ensure!(listed("a").await?[0]["id"] == "web" && listed("b").await? == json!([]));
    let stopped = anna.run(&["service", "stop", "web"]).await?;
    ensure!(
        stopped.stdout.is_empty() && stopped.stderr.contains("web is deleted"),
        "{stopped:?}"
    );
    service(&teams, "web", &json!({"command": "exec sleep 1000"}))?;
    let remedy = stopped
        .stderr
        .split('`')
        .nth(1)
        .and_then(|line| line.strip_prefix("proffer "));
    let remedy = remedy.context("a command")?.replace("FILE", &file);
    expect(anna, &format!("{remedy} --wait"), 0, &["1 of 1 ready"]).await?;
    expect(anna, "service rm web --wait=1m", 0, &["web: removed"]).await?;
    expect(anna, "service show web", 4, &[]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_server_on_loopback_fails_the_wait() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("deployment-loopback").await?;
    let command = "exec python3 -m http.server --bind 127.0.0.1 $PORT_HTTP";
    let mut fields = json!({"command": command, "ports": [{"name": "http"}]});
    let unchecked = service(&teams, "unchecked", &fields)?;
    fields["readiness"] = json!({"http": {"port": "http"}, "interval_seconds": 0.1});
    let checked = service(&teams, "checked", &fields)?;
    for (id, file, wildcard) in [
        ("unchecked", unchecked, "{{bind_address}}"),
        ("checked", checked, "0.0.0.0"),
    ] {
        teams.a.succeed(&["service", "run", &file]).await?;
        let is_explained = async || Ok(teams.a.succeed(&["why", id]).await?.contains("listens only on"));
        until("the reason", is_explained).await?;
        expect(
            &teams.a,
            &format!("service wait {id} --within=1s"),
            1,
            &[&format!("on {wildcard} or on $HOST")],
        )
        .await?;
        for address in ["$HOST", wildcard] {
            let set = format!("--set=command={}", command.replace("127.0.0.1", address));
            teams.a.succeed(&["service", "update", id, &set, "--wait"]).await?;
        }
        let shown = teams.a.succeed(&["service", "show", id]).await?;
        ensure!(
            !shown.contains("listens only") && !shown.contains("failed check"),
            "{shown}"
        );
    }
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn why_explains_a_service_that_is_named_like_its_role() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("deployment-same-name").await?;
    let file = service(&teams, "a", &json!({"command": "exec sleep 1000", "cpus": 512}))?;
    teams.a.succeed(&["service", "run", &file]).await?;
    let is_explained = async || Ok(teams.a.run(&["why", "a"]).await?.text().contains("a.0: "));
    until("the reason", is_explained).await?;
    expect(&teams.a, "why a", 0, &["`proffer service show a`"]).await?;
    expect(&teams.a, "service show a", 0, &["512"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn why_mentions_the_other_workloads_of_a_name() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start("deployment-shared-name").await?;
    teams.start_jobs().await?;
    for name in ["etl", "jobs"] {
        let file = service(&teams, name, &json!({"command": "exec sleep 1000"}))?;
        teams.a.succeed(&["service", "run", &file, "--wait=60"]).await?;
        expect(&teams.a, &format!("job run --name {name} -- true"), 0, &[]).await?;
        expect(
            &teams.a,
            &format!("why {name}"),
            0,
            &[&format!("`proffer job show {name}`")],
        )
        .await?;
        expect(&teams.a, &format!("job show {name}"), 0, &[]).await?;
    }
    expect(&teams.a, "why jobs", 0, &["`proffer service show jobs`"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn why_prefers_the_name_of_a_service_to_the_prefix_of_a_framework_id() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("deployment-id-prefix").await?;
    let listed: Value = serde_json::from_str(&teams.a.succeed(&["frameworks", "-o", "json"]).await?)?;
    let prefix = &listed[0]["id"].as_str().context("a framework")?[..6];
    let file = service(&teams, prefix, &json!({"command": "exec sleep 1000", "cpus": 512}))?;
    teams.a.succeed(&["service", "run", &file]).await?;
    let instance = format!("{prefix}.0");
    let is_explained = async || Ok(teams.a.run(&["why", prefix]).await?.text().contains(&instance));
    until("the reason", is_explained).await?;
    teams.a.succeed(&["why", &prefix[..5]]).await?;
    teams.stop().await
}

/// An HTTPS server that accepts only requests with the right `Host` and `Authorization`.
const GUARDED_SERVER: &str = r#"
import http.server, os, ssl
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_right = (self.headers["Host"], self.headers["Authorization"]) == ("shop.example", "Bearer sesame")
        self.send_response(200 if is_right else 401)
        self.end_headers()
server = http.server.HTTPServer(("", int(os.environ["PORT_HTTPS"])), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("both.pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"#;

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn checks_take_headers_and_https_and_sidecars_take_files_and_readiness() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("deployment-checks").await?;
    let anna = &teams.a;
    put_secret(&teams, "a/probe", "Bearer sesame\n").await?;
    put_secret(&teams, "a/word", "open").await?;
    let headers = json!({"Host": "shop.example", "Authorization": "{{secret.a/probe}}"});
    let http = json!({"port": "https", "scheme": "https", "headers": headers});
    let certificate =
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout - -out -";
    let sidecar = json!({
        "name": "proxy", "command": "exec sleep 1000",
        "files": [{"path": "gate", "content": format!("{}/open", teams.data.display())}, {"path": "word", "secret": "a/word"}],
        "readiness": {"command": "echo the gate is shut; test -e $(cat gate) -a $(cat word) = open", "interval_seconds": 0.1},
    });
    let fields = json!({
        "command": format!("{certificate} > both.pem; exec python3 server.py"),
        "files": [{"path": "server.py", "content": GUARDED_SERVER}], "ports": [{"name": "https"}],
        "readiness": {"http": http, "interval_seconds": 0.1}, "health": {"http": http, "interval_seconds": 0.1},
        "sidecars": [sidecar],
    });
    let file = service(&teams, "shop", &fields)?;
    anna.succeed(&["service", "run", &file]).await?;
    let passes_twice = async || {
        let log = anna.run(&["service", "logs", "shop.0"]).await?.text();
        ensure!(!log.contains(" 401 "), "{log}");
        Ok(log.matches(" 200 ").count() > 4)
    };
    until("the checks of the main task to pass", passes_twice).await?;
    ensure!(anna.json(&["service", "show", "shop"]).await?[0]["ready"] == false);
    teams.file("open", "")?;
    expect(anna, "service wait shop", 0, &["1 of 1 ready"]).await?;
    ensure!(!anna.succeed(&["service", "show", "shop"]).await?.contains("is shut"));
    let visible = teams.admin.http("GET", &teams.master, "/state", "").await?.1;
    ensure!(visible.contains("shop.0.") && !visible.contains("sesame"));
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_job_names_the_address_and_the_generated_values_of_a_service() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start("deployment-migration").await?;
    teams.start_jobs().await?;
    let env = json!({"DB": "{{service.db.sql}}", "H": "{{service.db.sql.host}}", "P": "{{service.db.sql.port}}",
        "PASSWORD": "{{service.db.generated.password}}"});
    let job = json!({"name": "migrate", "cpus": 0.1, "mem": 32, "env": env, "command": "echo $DB $H:$P $PASSWORD"});
    let job = teams.file("migrate.json", &job.to_string())?;
    for caller in [&teams.a, &teams.b] {
        caller.succeed(&["job", "run", &job]).await?;
    }
    let fields =
        json!({"command": "exec sleep 1000", "ports": [{"name": "sql"}], "generated": {"password": "password"}});
    teams
        .a
        .succeed(&["service", "run", &service(&teams, "db", &fields)?])
        .await?;
    teams.a.succeed(&["job", "wait", "migrate"]).await?;
    let port = &teams.a.json(&["service", "show", "db"]).await?[0]["ports"];
    let address = port.as_str().context("a port")?.replace("sql", "127.0.0.2");
    let password = teams.a.succeed(&["service", "generated", "db", "password"]).await?;
    assert_eq!(
        teams.a.succeed(&["job", "logs", "migrate"]).await?,
        format!("{address} {address} {password}")
    );
    let visible = teams.admin.http("GET", &teams.master, "/state", "").await?.1;
    ensure!(visible.contains("migrate.1") && !visible.contains(password.trim()));
    expect(&teams.b, "job wait migrate --within=1s", 1, &["`db`"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_wait_follows_a_changed_secret_after_an_old_rollback() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("secret-after-rollback").await?;
    let anna = &teams.a;
    put_secret(&teams, "a/key", "one").await?;
    let mut fields = json!({
        "command": "echo got $KEY; touch ready; exec sleep 1000",
        "env": {"KEY": "{{secret.a/key}}"},
        "on_secret_change": "restart",
        "readiness": {"command": "test -e ready", "interval_seconds": 0.2},
    });
    let run = format!("service run {} --wait=30", service(&teams, "web", &fields)?);
    expect(anna, &run, 0, &[]).await?;
    fields["command"] = "exit 3".into();
    fields["update"] = json!({"min_ready_seconds": 0, "progress_deadline_seconds": 2});
    service(&teams, "web", &fields)?;
    expect(anna, &run, 1, &["version 2 was rolled back"]).await?;

    // With an unready instance, the service's verdict is pending before the secret changes.
    expect(anna, "service exec web.0 -- rm ready", 0, &[]).await?;
    let is_unready = async || Ok(anna.json(&["service", "show", "web"]).await?[0]["ready"] == false);
    until("an unready instance", is_unready).await?;
    expect(anna, "service wait web", 1, &["version 2 was rolled back"]).await?;

    put_secret(&teams, "a/key", "two").await?;
    expect(anna, "service wait web --within 30s", 0, &[]).await?;
    expect(anna, "service logs web", 0, &["got two"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_client_with_a_dead_address_restarts_in_place_or_is_reported() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start("dead-address").await?;
    let anna = &teams.a;
    let run = async |id: &str, fields: Value| {
        let line = format!("service run {} --wait=30", service(&teams, id, &fields)?);
        expect(anna, &line, 0, &[]).await
    };
    let db = |port: u16| json!({"command": "exec sleep 1000", "ports": [{"name": "sql", "port": port}]});
    let client = |cpus: f64, policy: &str| {
        let env = json!({"DB": "{{service.db.sql.port}}"});
        json!({"command": "echo got $DB; exec sleep 1000", "env": env, "cpus": cpus, "on_address_change": policy})
    };
    let (old_port, new_port) = teams.cluster.ports(0);
    run("db", db(old_port)).await?;
    // The agent has 4 CPUs, so a surge instance cannot fit.
    run("writer", client(3.0, "restart")).await?;
    run("stuck", client(0.1, "report")).await?;
    run("db", db(new_port)).await?;

    let prints = async |args: &[&str], text: &str| anyhow::Ok(anna.run(args).await?.text().contains(text));
    let restarted = format!("got {new_port}");
    until(&restarted, async || {
        prints(&["service", "logs", "writer"], &restarted).await
    })
    .await?;
    let finding = "stuck uses an address that no longer exists";
    until(finding, async || prints(&["status"], finding).await).await?;
    teams.stop().await
}
