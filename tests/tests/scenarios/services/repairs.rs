//! Moves and replacements keep a service's data, and the remedies that the scheduler prints work.

use anyhow::{Context as _, ensure};
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, require_isolation};
use serde_json::{Value, json};

use super::{AGENTS, Services};
use crate::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn an_instance_moves_off_a_drained_agent_and_its_dependents_follow() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("services-move").role("data").as_administrator();
    let mut cluster = builder.agents(AGENTS).start().await?;
    let mut services = Services::start_with(&mut cluster, "services", &["--role", "data"]).await?;
    let ports = json!({"ports": [{"name": "sql"}], "volumes": [volume("data"), volume("log")]});
    services.put("db", &spec("db", ports)).await?;
    let source = ready(&services, "db", 0).await?["agent_id"]
        .as_str()
        .context("an agent")?
        .to_owned();
    let agents = cluster.operator().get_agents().await?.agents;
    let mut ids = agents.into_iter().filter_map(|agent| Some(agent.agent_info.id?.value));
    let target = ids.find(|id| *id != source).context("another agent")?;
    for (id, policy) in [("app", "restart"), ("manual", "report")] {
        let fields = json!({
            "env": {"DB": "{{service.db.sql}}"}, "on_address_change": policy,
            "constraints": [["@agent", "CLUSTER", target]],
        });
        services.put(id, &spec(id, fields)).await?;
        ready(&services, id, 0).await?;
    }
    let shell = Shell::of(&mut cluster);
    shell.run("service exec db.0 -- mkdir data/row log/entry").await?;

    // An interrupted move survives a failover, and can be cancelled.
    let begin = format!("/v1/services/db/instances/0/move?to={target}");
    services.ask("POST", &begin, "", 202).await?;
    shell.remedy("why db", "service move db.0 --to").await?;
    services.restart().await?;
    shell
        .run(&shell.remedy("why db", "service move db.0 --cancel").await?)
        .await?;
    ensure!(ready(&services, "db", 0).await?["agent_id"] == *source);

    shell.run(&format!("agents drain {source}")).await?;
    let command = shell
        .remedy("why db", "service move db.0 --to AGENT")
        .await?
        .replace("AGENT", &target);
    services.ask("POST", &begin, "", 202).await?;
    for _ in 0..2 {
        shell.run(&format!("{command} --wait 60")).await?;
    }
    shell.run("service exec db.0 -- ls -d data/row log/entry").await?;
    let db = ready(&services, "db", 0).await?;
    ensure!(db["agent_id"] == *target, "{db}");

    shell.run(&shell.remedy("why manual", "service restart").await?).await?;
    for id in ["app", "manual"] {
        until("the new address", async || {
            let address = shell
                .run(&format!("service exec {id}.0 -- printenv DB"))
                .await
                .unwrap_or_default();
            Ok(address.ends_with(&format!(":{}\n", db["ports"][0]["port"])))
        })
        .await?;
    }
    shell.run(&format!("agents reactivate {source}")).await?;
    until("only the target's volumes", async || {
        Ok(shell.run("volumes ls").await?.matches("db.0.").count() == 2)
    })
    .await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_move_is_not_cancelled_while_its_source_is_lost() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("services-cancel").role("data").agents(AGENTS);
    let mut cluster = builder.agent_arg("--disk-isolation=du").start().await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "data"]).await?;
    services
        .put("db", &spec("db", json!({"volumes": [volume("data")]})))
        .await?;
    let source = ready(&services, "db", 0).await?["agent_id"].take();
    let agents = cluster.operator().get_agents().await?.agents;
    let mut ids = agents.into_iter().filter_map(|agent| Some(agent.agent_info.id?.value));
    let target = ids.find(|id| source != **id).context("another agent")?;
    let directories = (0..AGENTS).map(|index| cluster.local().agent_work_directory(index).join("volumes/data"));
    let directory = directories
        .into_iter()
        .find(|path| path.exists())
        .context("the source")?;
    let begin = format!("/v1/services/db/instances/0/move?to={target}");
    services.ask("POST", &begin, "", 202).await?;
    until("the instance to stop", async || {
        Ok(services.ask("GET", "/v1/services/db", "", 200).await?["instances"][0]["move"]["stage"] == "copying")
    })
    .await?;
    std::fs::remove_dir_all(directory)?;

    let shell = Shell::of(&mut cluster);
    services
        .ask("DELETE", "/v1/services/db/instances/0/move", "", 400)
        .await?;
    let refused = shell.output("service move db.0 --cancel").await?;
    let message = String::from_utf8(refused.stderr)?;
    ensure!(!refused.status.success() && message.contains("is missing"), "{message}");
    let file = cluster.local().directory().join("saved.tar");
    let commands = message.split('`').filter_map(|part| part.strip_prefix("proffer "));
    for command in commands.filter(|command| *command != "status") {
        shell.run(&command.replace("FILE", &file.to_string_lossy())).await?;
    }
    let import = shell.remedy("status", "volumes import").await?;
    shell.run(&import.replace("FILE", &file.to_string_lossy())).await?;
    ensure!(ready(&services, "db", 0).await?["agent_id"] == source);
    services.stop().await?;
    cluster.expect_error("a persistent volume is lost");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_move_is_cancelled_by_its_timeout_and_after_the_service_has_stopped() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("services-move-timeout").role("data");
    let mut cluster = builder.agents(AGENTS).start().await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "data"]).await?;
    let members = json!({"gate": "test -e data/may-stop"});
    services
        .put(
            "db",
            &spec("db", json!({"members": members, "volumes": [volume("data")]})),
        )
        .await?;
    let before = ready(&services, "db", 0).await?;
    let agents = cluster.operator().get_agents().await?.agents;
    let mut ids = agents.into_iter().filter_map(|agent| Some(agent.agent_info.id?.value));
    let target = ids.find(|id| before["agent_id"] != **id).context("another agent")?;
    let shell = Shell::of(&mut cluster);
    let timed_out = shell
        .output(&format!("service move db.0 --to {target} --wait 1"))
        .await?;
    let message = String::from_utf8(timed_out.stderr)?;
    ensure!(
        !timed_out.status.success() && message.contains("the move is cancelled"),
        "{message}"
    );
    shell.run("service exec db.0 -- touch data/may-stop").await?;
    let after = ready(&services, "db", 0).await?;
    ensure!(
        after["task_id"] == before["task_id"] && after["move"].is_null(),
        "{after}"
    );

    let begin = format!("/v1/services/db/instances/0/move?to={target}");
    services.ask("POST", &begin, "", 202).await?;
    shell.remedy("why db", "service move db.0 --to").await?;
    shell.run("service stop db").await?;
    shell.run("service move db.0 --cancel").await?;
    until("only the source's volume", async || {
        let volumes = shell.run("volumes ls").await?;
        let source = before["volumes"]["volumes"][0].as_str().context("a volume")?;
        Ok(volumes.matches("db.0.").count() == 1 && volumes.contains(source))
    })
    .await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_held_replacement_can_be_forced_and_a_service_can_start_over() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-quorum").role("data").start().await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "data"]).await?;
    let fields = json!({"instances": 3, "members": {}, "volumes": [volume("data")]});
    services.put("db", &spec("db", fields)).await?;
    let shell = Shell::of(&mut cluster);
    for index in 0..3 {
        ready(&services, "db", index).await?;
        shell.run(&format!("service exec db.{index} -- touch data/row")).await?;
    }
    // No replacement counts as joined within this test.
    shell
        .run("service update db --set update.min_ready_seconds=3600")
        .await?;
    shell.run("service replace db.1 --destroy-volumes --wait 60").await?;
    let said = shell.run("service replace db.2 --destroy-volumes").await?;
    ensure!(said.contains("db.2: it is held"), "{said}");
    let start_over = shell.remedy("status", "service replace db --all").await?;
    shell.run("service exec db.2 -- test -e data/row").await?;
    let force = shell.remedy("why db", "service replace db.2").await?;
    for (command, emptied) in [(force, 2), (start_over, 0)] {
        shell.run(&format!("{command} --wait 60")).await?;
        shell
            .run(&format!("service exec db.{emptied} -- test ! -e data/row"))
            .await?;
    }
    services.stop().await?;
    cluster.stop().await
}

fn volume(path: &str) -> Value {
    json!({"persistent": {"size": 8}, "path": path})
}

fn spec(id: &str, mut fields: Value) -> Value {
    (fields["id"], fields["command"], fields["mem"]) = (id.into(), "exec sleep 100000".into(), 16.into());
    fields["kill_grace_seconds"] = 0.into();
    fields
}

async fn ready(services: &Services, id: &str, index: usize) -> anyhow::Result<Value> {
    let mut instance = Value::Null;
    until(&format!("{id}.{index} to be ready"), async || {
        instance = services.ask("GET", &format!("/v1/services/{id}"), "", 200).await?["instances"][index].take();
        Ok(instance["ready"] == true)
    })
    .await?;
    Ok(instance)
}

/// The command line of an operator.
struct Shell {
    program: std::path::PathBuf,
    master: String,
}

impl Shell {
    fn of(cluster: &mut Cluster) -> Self {
        Self {
            program: cluster.program(),
            master: cluster.local().master_address().to_owned(),
        }
    }

    async fn output(&self, line: &str) -> std::io::Result<std::process::Output> {
        let mut command = tokio::process::Command::new(&self.program);
        command.envs(environment(&self.master)).args(line.split(' '));
        command.stdin(std::process::Stdio::null()).output().await
    }

    async fn run(&self, line: &str) -> anyhow::Result<String> {
        let output = self.output(line).await?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until `line` prints a command that begins with `start`, and returns the arguments of that command.
    async fn remedy(&self, line: &str, start: &str) -> anyhow::Result<String> {
        let mut found = None;
        until(&format!("`{line}` to print `{start}`"), async || {
            let text = String::from_utf8(self.output(line).await?.stdout)?;
            let mut commands = text.split('`').filter_map(|part| part.strip_prefix("proffer "));
            found = commands.find(|command| command.starts_with(start)).map(str::to_owned);
            Ok(found.is_some())
        })
        .await?;
        found.context("a command")
    }
}
