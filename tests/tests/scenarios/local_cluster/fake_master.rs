//! The updates of the fake master in each standard fault, compared with those of real masters.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::v1::framework_info::capability::Type;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{FrameworkInfo, TaskInfo, TaskState, TaskStatus};
use proffer_sdk::testing::{self, FakeMaster, Fault, LocalCluster};
use proffer_sdk::{Framework, Masters};
use proffer_tests::{TestFramework, until};

use super::with_program;

const AGENT: &str = "agent";

enum Master<'a> {
    Real(&'a mut LocalCluster),
    Fake(&'a FakeMaster),
}

impl Master<'_> {
    fn masters(&self) -> Masters {
        match self {
            Master::Real(cluster) => cluster.masters(),
            Master::Fake(fake) => fake.masters(),
        }
    }

    async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        let cluster = match self {
            Master::Real(cluster) => cluster,
            Master::Fake(fake) => {
                fake.inject(fault, AGENT);
                return Ok(());
            }
        };
        let mut operator = cluster.operator();
        let before = operator.get_agents().await?.agents.remove(0);
        match fault {
            Fault::Election => {
                let leader = cluster.leader().await?;
                cluster.master(leader).restart().await?;
            }
            Fault::AgentRestart => cluster.agent(0).restart().await?,
            Fault::LostAgent => cluster.agent(0).pause(),
            Fault::Drain => {
                operator
                    .drain_agent(cluster.agent_ids()[0].clone(), None, false)
                    .await?
            }
            // The scheduler's new subscription is the fault.
            _ => {}
        }
        if matches!(fault, Fault::Election | Fault::AgentRestart) {
            until("the agent to register", async || {
                let agents = operator.get_agents().await?.agents;
                Ok(agents
                    .iter()
                    .any(|agent| agent.active && agent.reregistered_time != before.reregistered_time))
            })
            .await?;
        }
        Ok(())
    }

    fn return_agent(&mut self) {
        match self {
            Master::Real(cluster) => cluster.agent(0).resume(),
            Master::Fake(fake) => fake.return_agent(AGENT),
        }
    }
}

async fn wait_for_update(framework: &mut TestFramework, wanted: impl Fn(&TaskStatus) -> bool) -> anyhow::Result<()> {
    let seen = framework.updates().len();
    framework
        .until("an update", |framework| {
            framework.updates()[seen..].iter().any(&wanted).then_some(())
        })
        .await
}

async fn reconcile(framework: &mut TestFramework, task: &TaskInfo) -> anyhow::Result<()> {
    framework
        .calls()
        .reconcile(vec![(task.task_id.clone(), Some(task.agent_id.clone()))])
        .await?;
    wait_for_update(framework, |status| status.reason() == Reason::Reconciliation).await
}

fn describe(status: &TaskStatus) -> String {
    format!(
        "{:?}, reason {:?}, source {:?}, uuid {}, unreachable_time {}",
        status.state(),
        status.reason.map(|_| status.reason()),
        status.source(),
        status.uuid.is_some(),
        status.unreachable_time.is_some()
    )
}

/// Takes one running task through the faults, and returns what its scheduler receives.
async fn transcript(mut master: Master<'_>, info: FrameworkInfo) -> anyhow::Result<Vec<String>> {
    let mut framework = TestFramework::subscribe(master.masters(), info).await?;
    if let Master::Fake(fake) = &master {
        fake.offers(vec![testing::offer("offer", AGENT, 1.0, 64.0, 31000..=31000)]);
    }
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, crate::shell("exec sleep 3600")).await?;
    if let Master::Fake(fake) = &master {
        fake.update(testing::status(&task.task_id, AGENT, TaskState::TaskRunning));
    }
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    let mut lines = Vec::new();
    let mut uuids: BTreeSet<_> = framework
        .updates()
        .iter()
        .filter_map(|status| status.uuid.clone())
        .collect();
    for fault in Fault::STANDARD {
        let mut seen = framework.updates().len();
        let info = framework.info().clone();
        master.inject(fault).await?;
        match fault {
            Fault::SchedulerKill | Fault::Election => {
                drop(framework);
                framework = TestFramework::subscribe(master.masters(), info).await?;
                seen = 0;
            }
            Fault::Takeover => {
                let successor = TestFramework::subscribe(master.masters(), info).await?;
                lines.push(format!("{fault}: {}", framework.wait_for_error().await?));
                framework = successor;
                seen = 0;
            }
            Fault::LostAgent => {
                wait_for_update(&mut framework, |status| status.state() != TaskState::TaskRunning).await?;
                reconcile(&mut framework, &task).await?;
                master.return_agent();
                wait_for_update(&mut framework, |status| status.uuid.is_none()).await?;
            }
            Fault::Drain => wait_for_update(&mut framework, |status| status.state().is_terminal()).await?,
            _ => {}
        }
        reconcile(&mut framework, &task).await?;
        // An agent repeats an update whose acknowledgement the fault has lost.
        let is_new = |status: &&TaskStatus| status.uuid.clone().is_none_or(|uuid| uuids.insert(uuid));
        let updates = framework.updates()[seen..].iter().filter(is_new);
        lines.extend(updates.map(|status| format!("{fault}: {}", describe(status))));
    }
    Ok(lines)
}

async fn compare(without: &[Type]) -> anyhow::Result<()> {
    let mut info = Framework::new("test")
        .failover_timeout(Duration::from_secs(3600))
        .build();
    info.capabilities
        .retain(|capability| !without.contains(&capability.r#type()));
    let fake = transcript(Master::Fake(&FakeMaster::start().await), info.clone()).await?;
    let builder = with_program(LocalCluster::for_faults())?.agents(1);
    let real = builder
        .run(async |cluster| transcript(Master::Real(cluster), info).await)
        .await?;
    assert!(fake == real, "fake: {fake:#?}\nreal: {real:#?}");
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_fake_master_sends_the_states_and_reasons_of_real_masters() -> anyhow::Result<()> {
    compare(&[]).await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_fake_master_respects_missing_capabilities() -> anyhow::Result<()> {
    compare(&[Type::PartitionAware, Type::TaskKillingState]).await
}
