//! The example frameworks under the standard faults, and the mistakes that those faults must find.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use proffer_sdk::testing::{Fault, LocalCluster, LocalClusterError, StandardFaults};
use proffer_tests::cluster::built;
use proffer_tests::until;

use super::with_program;

/// Returns the guide's program with commands that each append their number to `results` after the faults.
fn batch(cluster: &LocalCluster, commands: usize) -> anyhow::Result<Command> {
    let over = cluster.faults_over_file();
    let results = cluster.shared_directory().join("results");
    let line = |number| format!("until [ -e {over:?} ]; do sleep 0.2; done; echo {number} >> {results:?}\n");
    let file = cluster.shared_directory().join("commands");
    fs::write(&file, (0..commands).map(line).collect::<String>())?;
    let mut command = Command::new(built("batch")?);
    command.arg(file);
    Ok(command)
}

/// Waits until exactly `count` tasks run, and returns the number of their agents.
async fn wait_for_tasks(cluster: &LocalCluster, count: usize) -> anyhow::Result<usize> {
    let mut operator = cluster.operator();
    let mut tasks = Vec::new();
    until("the tasks to run", async || {
        tasks = operator.get_tasks().await?.tasks;
        Ok(tasks.len() == count
            && tasks
                .iter()
                .all(|task| task.state() == proffer_proto::v1::TaskState::TaskRunning))
    })
    .await?;
    Ok(BTreeSet::from_iter(tasks.iter().map(|task| &task.agent_id)).len())
}

#[test]
fn the_guide_shows_the_test_of_the_outside_crate() {
    let test = include_str!("../../../../examples/outside/tests/faults.rs");
    let guide = include_str!("../../../../docs/guides/test-a-framework.md");
    assert!(guide.contains(&format!("```rust\n{test}```")));
    assert!(test.lines().count() < 30);
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn batch_completes_each_command_once_on_a_full_cluster() -> anyhow::Result<()> {
    let builder = with_program(LocalCluster::for_faults())?.resources("cpus:0.2;mem:256");
    builder
        .run(async |cluster| {
            StandardFaults::new(&batch(cluster, 9)?).run(cluster).await?;
            let results = fs::read_to_string(cluster.shared_directory().join("results"))?;
            let mut numbers: Vec<&str> = results.lines().collect();
            numbers.sort();
            assert_eq!(numbers.concat(), "012345678");
            Ok(())
        })
        .await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn primes_counts_each_range_once() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?
        .run(async |cluster| {
            let program = built("primes")?;
            let executor = format!(
                "PRIMES_WAIT_FOR={:?} exec {program:?} --as-executor",
                cluster.faults_over_file()
            );
            let mut primes = Command::new(program);
            primes.args(["--below=10000", "--parts=6", "--executor-command", &executor]);
            let report = StandardFaults::new(&primes).run(cluster).await?;
            let log = fs::read_to_string(cluster.scheduler(report.scheduler).log_file())?;
            assert!(log.contains("primes=1229\n"), "{log}");
            Ok(())
        })
        .await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn sleeper_keeps_its_number_of_tasks() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?
        .run(async |cluster| {
            let mut sleeper = Command::new(built("sleeper")?);
            sleeper.args(["--tasks=3", "--seconds=3600"]);
            StandardFaults::new(&sleeper).endless().run(cluster).await?;
            wait_for_tasks(cluster, 3).await.map(drop)
        })
        .await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_web_servers_stay_on_distinct_agents() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?
        .agents(4)
        .run(async |cluster| {
            let mut web = Command::new(built("examples/web_servers")?);
            StandardFaults::new(web.arg("exec sleep 3600"))
                .endless()
                .run(cluster)
                .await?;
            assert_eq!(wait_for_tasks(cluster, 3).await?, 3);
            Ok(())
        })
        .await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn keeper_keeps_its_data_and_restarts_only_for_the_drain() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?.run(async |cluster| {
        let copy = cluster.shared_directory().join("starts");
        let over = cluster.faults_over_file();
        let line = format!("echo start >> data/starts; until [ -e {over:?} ]; do sleep 0.2; done; cat data/starts > {copy:?}; sleep 3600");
        let mut keeper = Command::new(built("keeper")?);
        // The drain must not come first, or it could stop the command before its first write.
        StandardFaults::new(keeper.args(["--role=db", &line])).endless().seed(1).run(cluster).await?;
        until("the copy", async || Ok(fs::read(&copy).is_ok_and(|text| !text.is_empty()))).await?;
        assert_eq!(fs::read_to_string(&copy)?, "start\nstart\n");
        Ok(())
    }).await
}

/// A scheduler without an election, which exits when a second one subscribes.
#[tokio::test]
#[ignore = "no test: the scheduler of the next test"]
async fn plain_scheduler() -> anyhow::Result<()> {
    use proffer_sdk::{Context, Framework, Offers, Options, Scheduler};

    /// Fills the cluster with tasks.
    struct Filler;
    impl Scheduler for Filler {
        type Message = ();

        async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
            let task = crate::shell("exec sleep 3600").cpus(4.0);
            if let Some(place) = proffer_sdk::offers::Matcher::new(&offers).place(task.shape()) {
                context.launch(place, task);
            }
        }
    }

    if std::env::var_os("PROFFER_LOCAL_CLUSTER").is_some() {
        let framework = Framework::new("plain").failover_timeout(Duration::from_secs(3600));
        let options = Options::new(std::env::var("PROFFER_MASTER")?.parse()?, framework);
        proffer_sdk::run(Filler, options.keep_id("plain")).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn a_scheduler_without_an_election_is_taken_over() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?
        .run(async |cluster| {
            let mut plain = Command::new(std::env::current_exe()?);
            plain.args([
                "--ignored",
                "--exact",
                "local_cluster::standard_faults::plain_scheduler",
            ]);
            let faults = [Fault::Takeover, Fault::SchedulerKill, Fault::Election];
            let report = StandardFaults::new(&plain)
                .faults(faults)
                .endless()
                .run(cluster)
                .await?;
            assert_eq!(report.scheduler, 1);
            assert_eq!(cluster.operator().get_frameworks().await?.frameworks.len(), 1);
            Ok(())
        })
        .await
}

/// With more commands than room, new tasks start on the spare agent although none is a replacement.
#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn a_scheduler_that_waits_for_a_lost_agent_fails() -> anyhow::Result<()> {
    let check = async |commands, expected| {
        let builder = with_program(LocalCluster::for_faults())?.resources("cpus:0.1;mem:256");
        builder
            .run(async |cluster| {
                let mut batch = batch(cluster, commands)?;
                let faults = StandardFaults::new(batch.env("PROFFER_LOST_AFTER", "1h")).faults([Fault::LostAgent]);
                let error = faults
                    .seed(5)
                    .timeout(Duration::from_secs(20))
                    .run(cluster)
                    .await
                    .unwrap_err();
                assert!(
                    matches!(
                        error,
                        LocalClusterError::Fault {
                            fault: Fault::LostAgent,
                            seed: 5,
                            ..
                        }
                    ),
                    "{error}"
                );
                let text = error.to_string();
                assert!(
                    text.contains(expected) && text.ends_with(&*cluster.directory().to_string_lossy()),
                    "{text}"
                );
                anyhow::Ok(())
            })
            .await
    };
    tokio::try_join!(check(1, "to replace"), check(5, "to kill the lost tasks")).map(drop)
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn a_workload_that_finishes_early_fails() -> anyhow::Result<()> {
    with_program(LocalCluster::for_faults())?
        .run(async |cluster| {
            let file = cluster.shared_directory().join("commands");
            fs::write(&file, "sleep 1")?;
            let error = StandardFaults::new(Command::new(built("batch")?).arg(file))
                .run(cluster)
                .await
                .unwrap_err();
            assert!(error.to_string().contains("`faults_over_file`"), "{error}");
            Ok(())
        })
        .await
}
