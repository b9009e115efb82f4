//! The masters proxy and authorize requests to schedulers.

use anyhow::ensure;
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_http::client::Request;
use proffer_sdk::operator::AccessClient;
use proffer_tests::{Cluster, DEADLINE, cluster};

use super::permissions::{add, administrator_file, as_administrator};
use crate::{proffer_as, until};

const SERVICE: &str = "{id: web, command: sleep 1000, instances: 2, env: {KEY: hush}}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn services_of_a_closed_cluster_are_changed_through_the_masters() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("closed-schedulers")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let scheduler = add(&masters, &administrator, &["services", "--role=web", "--user=nobody"]).await?;
    let anna = add(&masters, &administrator, &["anna", "--grant=list=web"]).await?;
    let bob = add(
        &masters,
        &administrator,
        &["bob", "--grant=list=web", "--grant=run=web"],
    )
    .await?;
    AccessClient::new(masters.clone()).timeout(DEADLINE).close(true).await?;

    let directory = cluster.local().directory().join("services");
    let master = masters.to_string();
    let mut process = LocalProcess::start(ProcessSpec {
        name: "services".to_owned(),
        program: cluster::built("proffer-under-test")?,
        args: ["services", "--role=web", "--user=nobody", "--master", &master]
            .map(str::to_owned)
            .into(),
        environment: vec![("PROFFER_CREDENTIAL".to_owned(), scheduler)],
        directory: directory.clone(),
    })?;
    let control = process.address(DEADLINE).await?;
    until("the scheduler to take requests", async || {
        let listed = proffer_as(&master, &anna, &["service", "ls"]).await?;
        Ok(listed.status.success())
    })
    .await?;

    let file = directory.join("web.yaml");
    std::fs::write(&file, SERVICE)?;
    let file = file.display().to_string();
    let steps: [(&str, &[&str], i32, &str); 7] = [
        (&anna, &["service", "run", &file], 5, "anna may not run the role web"),
        (&bob, &["service", "run", &file], 0, "web: version 1"),
        (&bob, &["service", "scale", "web", "3"], 0, "web: version 2"),
        (&anna, &["service", "ls"], 0, "web"),
        (&anna, &["service", "versions", "web"], 0, "bob"),
        (
            &anna,
            &["service", "scale", "web", "1"],
            5,
            "proffer access grant anna run web",
        ),
        (&bob, &["service", "ls", "--control", &control], 0, "web"),
    ];
    for (credential, args, code, says) in steps {
        let output = proffer_as(&master, credential, args).await?;
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        ensure!(
            output.status.code() == Some(code) && said.contains(says),
            "{args:?}: {said}"
        );
    }

    // The scheduler's own port also requires a credential, except for service discovery.
    let ask = async |path: &str, token: Option<&str>| {
        let request = Request::get(&control, path).within(DEADLINE);
        let request = match token {
            Some(token) => request.token(token),
            None => request,
        };
        let answer = request.send().await?;
        anyhow::Ok((answer.status.as_u16(), answer.text()))
    };
    ensure!(ask("/v1/services", None).await?.0 == 401);
    ensure!(ask("/v1/services", Some("@/etc/hostname")).await?.0 == 401);
    // The `list` permission does not reveal environment variables.
    let (seen, read) = (
        ask("/v1/services", Some(&anna)).await?,
        ask("/v1/services", Some(&bob)).await?,
    );
    ensure!(
        seen.0 == 200 && seen.1.contains("hidden") && !seen.1.contains("hush"),
        "{seen:?}"
    );
    ensure!(read.0 == 200 && read.1.contains("hush"), "{read:?}");
    for path in ["/health", "/metrics", "/v1/discovery"] {
        ensure!(ask(path, None).await?.0 == 200, "{path}");
    }
    process.kill();
    let output = proffer_as(&master, &bob, &["service", "scale", "web", "1"]).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "{said}");
    cluster.stop().await
}
