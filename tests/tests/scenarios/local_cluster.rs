//! The SDK's local cluster, its standard faults, and their imitation by the fake master.

mod cleanup;
mod fake_master;
mod standard_faults;

use std::process::Command;
use std::time::Instant;

use proffer_proto::v1::TaskState;
use proffer_sdk::Framework;
use proffer_sdk::testing::{LocalCluster, LocalClusterBuilder};
use proffer_tests::TestFramework;
use proffer_tests::cluster::built;

fn with_program(builder: LocalClusterBuilder) -> anyhow::Result<LocalClusterBuilder> {
    Ok(builder.program(built("proffer-under-test")?))
}

async fn subscribe(cluster: &LocalCluster) -> anyhow::Result<TestFramework> {
    TestFramework::subscribe(cluster.masters(), Framework::new("test").build()).await
}

#[tokio::test]
async fn clusters_run_side_by_side_and_outlive_each_other() -> anyhow::Result<()> {
    let builder = with_program(LocalCluster::builder())?;
    let (first, mut second) = tokio::try_join!(builder.clone().start(), builder.start())?;
    let mut framework = subscribe(&second).await?;
    let offer = framework.next_offer().await?;
    let file = second.shared_directory().join("go");
    let line = format!("until rm {file:?}; do sleep 0.1; done");
    let task = framework.launch(offer, crate::shell(&line)).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    drop(first);

    let scheduler = second.start_scheduler(Command::new("touch").arg(&file))?;
    assert!(second.scheduler(scheduler).wait().await?.success());
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run measure"]
async fn time_to_start_and_remove_three_masters_and_two_agents() -> anyhow::Result<()> {
    for _ in 0..10 {
        let started = Instant::now();
        let cluster = with_program(LocalCluster::builder())?
            .masters(3)
            .agents(2)
            .start()
            .await?;
        let ready = started.elapsed();
        assert_eq!(cluster.agent_ids().len(), 2);
        drop(cluster);
        println!(
            "ready after {ready:.2?}, removed after another {:.2?}",
            started.elapsed() - ready
        );
    }
    Ok(())
}
