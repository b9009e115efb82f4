//! Changes of services that must succeed: the remedies of refusals, growth, replacements and repeated requests.

use anyhow::{Context as _, ensure};
use proffer_tests::{http, require_isolation, until};
use serde_json::json;

use super::site::{Site, edited};

const STATUS: &str = "/v1/services/shop";
const VOLUME: &str = "volumes: [{path: data, persistent: {size: 16}}]";

/// Writes the specification of an idle service, and returns its path.
fn file(site: &mut Site, fields: &str) -> anyhow::Result<String> {
    let common = json!({
        "id": "shop", "role": "shop", "command": "exec sleep 9999", "cpus": 0.5, "backoff": {"initial_ms": 10},
        "update": {"min_ready_seconds": 0, "over_capacity": 0},
    });
    let spec = edited(&common, fields)?;
    site.write(
        &format!("specs/{}.json", spec["id"].as_str().context("an id")?),
        &spec.to_string(),
    )
}

/// Runs that service, expects an exit code, and returns the standard error.
async fn apply(site: &mut Site, code: i32, fields: &str) -> anyhow::Result<String> {
    let path = file(site, fields)?;
    site.exits(code, &format!("service run {path} --wait 60")).await
}

/// The command in a message that begins with these words.
fn remedy<'a>(message: &'a str, start: &str) -> anyhow::Result<&'a str> {
    let mut commands = message.split('`').filter_map(|part| part.strip_prefix("proffer "));
    commands
        .find(|command| command.starts_with(start))
        .context(message.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_refused_change_succeeds_after_its_remedy() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("remedies", "services").await?;
    let early = file(&mut site, "mem: 64GiB, env: {KEY: '{{secret.shop/new}}'}")?;
    let warnings = site.exits(0, &format!("service run {early}")).await?;
    ensure!(
        warnings.contains("no secret `shop/new`") && warnings.contains("would not fit"),
        "{warnings}"
    );
    apply(&mut site, 0, "").await?;

    let secret = "env: {KEY: '{{secret.shop/new}}'}";
    for fields in [secret, "mem: 64GiB"] {
        let path = file(&mut site, fields)?;
        site.exits(9, &format!("service plan {path} --detailed-exitcode"))
            .await?;
    }
    let refusal = apply(&mut site, 5, "mem: 64GiB").await?;
    site.run(remedy(&refusal, "agents")?).await?;
    site.run(remedy(&refusal, "quota")?).await?;
    let refusal = apply(&mut site, 5, secret).await?;
    site.put_secret(remedy(&refusal, "secret")?).await?;
    apply(&mut site, 0, secret).await?;

    site.run("secret rm shop/new").await?;
    site.exits(5, "service restart shop").await?;
    site.exits(5, "service restart shop.0").await?;
    apply(&mut site, 0, VOLUME).await?;
    site.exits(5, "service rollback shop").await?;

    let renamed = "{path: other, persistent: {size: 16}}";
    apply(&mut site, 5, &format!("volumes: [{renamed}]")).await?;
    apply(&mut site, 0, &VOLUME.replace(']', &format!(", {renamed}]"))).await?;
    apply(&mut site, 0, &format!("volumes: [{renamed}]")).await?;

    // A new dependency, and then its renamed port, are admitted together with their user.
    for port in ["old", "new"] {
        apply(&mut site, 5, &format!("env: {{DB: '{{{{service.store.{port}}}}}'}}")).await?;
        let store = file(&mut site, &format!("id: store, ports: [{{name: {port}}}]"))?;
        site.run(&format!(
            "service run {} --wait 60",
            store.trim_end_matches("/store.json")
        ))
        .await?;
        apply(&mut site, 5, "id: store").await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn an_instance_grows_in_place_only_when_its_room_is_reserved() -> anyhow::Result<()> {
    require_isolation!();
    for fields in ["", VOLUME] {
        let mut site = Site::start(&format!("growth_{}", fields.len()), "services").await?;
        apply(&mut site, 0, fields).await?;
        site.fill().await?;
        let old = site.tasks().await?;
        let waiting = site.exits(1, "service update shop --set cpus=1 --wait 2").await?;
        ensure!(waiting.contains("room for its successor"), "{waiting}");
        site.replace_scheduler().await?;
        assert_eq!(site.tasks().await?, old);

        // The room is freed only once, so the waiting batch tasks must not get it.
        until("the demand", async || {
            Ok(site.run("service show shop").await?.contains("room for its successor"))
        })
        .await?;
        let agent = site.get(STATUS).await?["instances"][0]["agent_id"].clone();
        let mut tasks = site.running().await?.into_iter();
        let neighbour = tasks.find(|task| agent == task.agent_id.value && !old.contains(&task.task_id.value));
        site.run(&format!("kill {}", neighbour.context("a batch task")?.task_id))
            .await?;
        site.run("service wait shop").await?;
        assert!(site.tasks().await?.is_disjoint(&old));
        site.stop().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_parked_volume_survives_rollbacks_and_grows_for_an_import() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("parked", "services").await?;
    apply(
        &mut site,
        0,
        &format!("{VOLUME}, instances: 2, persistence: {{scale_down: delete}}"),
    )
    .await?;
    let parked = site.get(STATUS).await?["instances"][1]["volumes"].clone();
    let smaller_and_broken =
        format!("{VOLUME}, command: exit 1, persistence: {{scale_down: delete}}, update: {{min_ready_seconds: 30}}");
    apply(&mut site, 1, &smaller_and_broken).await?;
    until("both instances", async || {
        Ok(site.get(STATUS).await?["verdict"]["state"] == "done")
    })
    .await?;
    assert_eq!(site.get(STATUS).await?["instances"][1]["volumes"], parked);
    apply(&mut site, 0, VOLUME).await?;
    apply(&mut site, 1, &smaller_and_broken).await?;
    ensure!(
        site.run("service show shop")
            .await?
            .contains("last change (version 5): rolled back")
    );
    let warning = site.exits(0, "service rollback shop 1 --wait 60").await?;
    ensure!(
        warning.contains("does not restore `persistence.scale_down`"),
        "{warning}"
    );
    site.run("service scale shop 0 --wait 60").await?;
    assert_eq!(site.get(STATUS).await?["kept_volumes"][1], parked);

    let data = site.write("import/data", &"x".repeat(24 << 20))?;
    let directory = data.trim_end_matches("/data");
    let archive = format!("{directory}.tar");
    ensure!(
        std::process::Command::new("tar")
            .args(["-cf", &archive, "-C", directory, "data"])
            .status()?
            .success()
    );
    let volume = format!("{} {}", parked["agent_id"], parked["volumes"][0]).replace('"', "");
    let import = format!("volumes import {volume} {archive} --role shop --replace");
    let refusal = site.exits(5, &import).await?;
    let growth = remedy(&refusal, "service update")?.replace('\'', "");
    site.run(&growth.replace("ID", "shop").replace("[N]", "[0]").replace("SIZE", "64"))
        .await?;
    site.run(&import).await?;
    site.run("service scale shop 2 --wait 60").await?;
    site.run("service exec shop.1 -- test -s data/data").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_replacement_is_done_when_all_members_have_restarted() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("members", "services").await?;
    let members =
        "instances: 2, members: {}, ports: [{name: peer}], env: {PEERS: '{{members \"{host}:{port.peer}\"}}'}";
    apply(&mut site, 0, members).await?;
    // The replacement cannot return to its old address.
    let agent = site.get(STATUS).await?["instances"][1]["agent_id"].clone();
    crate::administer(
        &site.masters,
        &["agents", "deactivate", agent.as_str().context("an agent")?],
    )
    .await?;
    let old = site.tasks().await?;
    site.run("service replace shop.1 --wait 60").await?;
    assert!(site.tasks().await?.is_disjoint(&old));
    assert_eq!(site.get(STATUS).await?["ready"], 2);
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_repeated_request_gets_its_first_response_from_the_next_scheduler() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("repeated", "services").await?;
    apply(&mut site, 0, VOLUME).await?;
    let post = async |site: &Site, route: &str| {
        http::ask(&site.masters, &site.control, "POST", &format!("{STATUS}/{route}"), "").await
    };
    for route in [
        "restart?version=1&request_id=a",
        "instances/0/replace?destroy_volumes=true&request_id=b",
    ] {
        let first = post(&site, route).await?;
        ensure!(first.1["change"].is_string(), "{first:?}");
        site.replace_scheduler().await?;
        site.run("service wait shop").await?;
        let tasks = site.tasks().await?;
        assert_eq!(post(&site, route).await?, first);
        site.run("service wait shop").await?;
        assert_eq!(site.tasks().await?, tasks);
    }
    assert_eq!(post(&site, "rollback?request_id=a").await?.0, 409);
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_replicated_installation_goes_back_only_by_an_upgrade() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("installation", "services").await?;
    let service =
        format!("{{id: shop, command: sleep 9999, instances: 2, {VOLUME}, update: {{min_ready_seconds: 0}}}}");
    site.write("shop/shop.yaml", &service)?;
    let manifest = site.write("shop/package.yaml", "{name: shop, description: A shop}")?;
    site.run(&format!(
        "package install {} --role shop --wait 60",
        manifest.trim_end_matches("/package.yaml")
    ))
    .await?;
    site.run("package upgrade shop --set env.PRIMARY=1 --wait 60").await?;
    let refusal = site.exits(5, "service rollback shop").await?;
    site.run(&format!(
        "{} --unset env.PRIMARY --wait 60",
        remedy(&refusal, "package")?
    ))
    .await?;
    site.stop().await
}
