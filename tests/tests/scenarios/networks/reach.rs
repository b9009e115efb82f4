//! Reachability in the default network: inbound, outbound, and across agent restarts.

use proffer_proto::v1::{HealthCheck, TaskState, health_check};
use proffer_tests::credential::environment;
use proffer_tests::{place, require_isolation};

use super::{TwoHosts, addresses, container, get, mapped, on_hosts, server, written};
use crate::{proffer, shell, until};

#[test]
#[ignore = "run by .ci/run agent"]
fn a_port_leads_to_a_task_while_the_agent_is_killed_and_the_table_flushed() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("reach", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-reach").start().await?;
        let mut framework = cluster.framework("reach").await?;
        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let (mut web, port) = mapped(&offer, server("web", 80), "default", 80)?;
        web.health_check = Some(Box::new(HealthCheck {
            r#type: Some(health_check::Type::Http.into()),
            http: Some(health_check::HttpCheckInfo {
                port: port.into(),
                ..Default::default()
            }),
            delay_seconds: Some(0.0),
            interval_seconds: Some(0.1),
            ..HealthCheck::default()
        }));
        framework.launch_infos(&offer, vec![web.clone()]).await?;
        let status = framework.wait_for(&web, TaskState::TaskRunning).await?;
        let own = addresses(&status);
        anyhow::ensure!(own.len() == 1 && own[0].starts_with("10.77."), "{own:?}");
        let healthy = framework.until("the health check", |framework| {
            framework
                .updates()
                .iter()
                .find(|status| status.healthy == Some(true))
                .cloned()
        });
        healthy.await?;
        let outside = format!("{}:{port}", scene.host());
        let answers = || scene.asked_from_outside(&outside).as_deref() == Some("web");
        assert!(answers());
        assert_eq!(get(&format!("127.0.0.1:{port}"), "/")?, "web");

        cluster.agent(0).kill();
        assert!(answers(), "without an agent");
        cluster.restart_agent(0).await?;
        assert!(answers(), "with the next agent");
        assert!(
            std::process::Command::new("nft")
                .args(["flush", "ruleset"])
                .status()?
                .success()
        );
        until("the rules to come back", async || Ok(answers())).await?;

        framework.kill(&web, None).await?;
        framework.wait_for(&web, TaskState::TaskKilled).await?;
        until("nothing to be left of it", async || {
            let links = std::process::Command::new("ip").args(["-o", "link"]).output()?;
            let rules = std::process::Command::new("nft").args(["list", "ruleset"]).output()?;
            let has = |output: &[u8], text: &str| String::from_utf8_lossy(output).contains(text);
            Ok(!has(&links.stdout, ": proffer") && !has(&rules.stdout, &own[0]))
        })
        .await?;
        cluster.stop().await
    })
}

/// A script that connects to the agent and to a neighbour, and prints the results.
const ASK: &str = r#"
import urllib.request, urllib.error, socket
def ask(url):
    try: return urllib.request.urlopen(url, timeout=3).status
    except urllib.error.HTTPError as error: return error.code
    except OSError: return "nothing"
print("health", ask("http://AGENT/health"))
print("state", ask("http://AGENT/state"))
print("direct", ask("http://NEIGHBOUR:80/"))
print("mapped", ask("http://169.254.1.1:PORT/"))
print("name", socket.gethostname(), open("/etc/hostname").read().strip())
print("end", flush=True)
"#;

#[test]
#[ignore = "run by .ci/run agent"]
fn a_task_reaches_the_health_of_its_agent_and_host_ports_alone() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("ask", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-ask").start().await?;
        let agent = cluster.agent(0).address(proffer_tests::DEADLINE).await?;
        let agent_port = agent.rsplit(':').next().unwrap_or_default().to_owned();
        let mut framework = cluster.framework("ask").await?;
        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let (web, port) = mapped(&offer, server("web", 80), "default", 80)?;
        framework.launch_infos(&offer, vec![web.clone()]).await?;
        let status = framework.wait_for(&web, TaskState::TaskRunning).await?;
        let own = format!("{}:80", addresses(&status)[0]);
        until("the server", async || Ok(get(&own, "/").is_ok())).await?;
        let script = ASK
            .replace("AGENT", &format!("169.254.1.1:{agent_port}"))
            .replace("NEIGHBOUR", &addresses(&status)[0])
            .replace("PORT", &port.to_string());
        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let task = shell("exec python3 -c \"$SCRIPT\"").env("SCRIPT", script).mem(64.0);
        let mut info = task.clone().at(&place(&offer, &task)?);
        let mut asked = container(vec![proffer_proto::v1::NetworkInfo {
            name: Some("default".into()),
            ..Default::default()
        }]);
        asked.hostname = Some("client".into());
        info.container = Some(asked);
        framework.launch_infos(&offer, vec![info.clone()]).await?;
        framework.wait_for(&info, TaskState::TaskFinished).await?;
        let said = written(&mut cluster, &framework, &info, "end").await?;
        assert_eq!(
            said,
            "health 200\nstate 401\ndirect nothing\nmapped 200\nname client client\nend\n"
        );
        cluster.stop().await
    })
}

#[test]
fn what_a_task_cannot_have_is_named() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("refused", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-refused").start().await?;
        let mut framework = cluster.framework("refused").await?;
        for (network, host_port, problem) in [
            (
                "default",
                Some(9),
                "port_mappings[0]: host port 9 is not among the task's ports",
            ),
            (
                "web",
                None,
                "no network \"web\" on this agent; available networks: default",
            ),
        ] {
            let offer = framework.next_offer_of(0.1, 32.0).await?;
            let (mut task, _) = mapped(&offer, shell("true"), network, 80)?;
            if let (Some(container), Some(port)) = (&mut task.container, host_port) {
                container.network_infos[0].port_mappings[0].host_port = port;
            }
            framework.launch_infos(&offer, vec![task.clone()]).await?;
            let status = framework.wait_for(&task, TaskState::TaskError).await?;
            assert!(status.message().ends_with(problem), "{}", status.message());
        }
        // The error is logged with the task's state.
        cluster.expect_error("TASK_ERROR");
        let masters = cluster.masters().to_string();
        let listed = proffer(&masters, &["agents"]).await?;
        assert!(String::from_utf8_lossy(&listed.stdout).contains("networks:{default}"));
        cluster.stop().await
    })
}

#[test]
fn run_publishes_a_port() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("publish", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-publish").start().await?;
        let (port, _) = cluster.ports(0);
        let masters = cluster.masters().to_string();
        let line = format!("{} 80", super::SERVER);
        let publish = format!("{port}:80");
        let args = [
            "run",
            "--env=NAME=run",
            "--publish",
            &publish,
            "--time-limit=1min",
            "--",
            "sh",
            "-c",
            &line,
        ];
        let mut run = tokio::process::Command::new(proffer_tests::cluster::built("proffer-under-test")?)
            .args(args)
            .envs(environment(&masters))
            .kill_on_drop(true)
            .spawn()?;
        let address = format!("{}:{port}", scene.host());
        until("the server", async || {
            Ok(scene.asked_from_outside(&address).as_deref() == Some("run"))
        })
        .await?;
        run.kill().await?;
        cluster.stop().await
    })
}
