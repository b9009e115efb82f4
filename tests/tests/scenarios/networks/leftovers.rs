//! Terminated containers leak no network resources on their host.

use std::time::Instant;

use anyhow::Context as _;
use proffer_proto::v1::{CommandInfo, NetworkInfo, TaskInfo};
use proffer_sdk::Task;
use proffer_sdk::offers::Matcher;
use proffer_tests::{TestFramework, require_isolation};

use super::{TwoHosts, container, on_hosts, traces};
use crate::until;

/// The number of concurrent containers.
const TOGETHER: usize = 50;

#[test]
#[ignore = "run by .ci/run agent"]
fn a_hundred_containers_leave_nothing() -> anyhow::Result<()> {
    leave_nothing("hundred", 100)
}

/// `cargo test --workspace --test scenarios a_thousand_containers -- --ignored --nocapture`
#[test]
#[ignore = "run by .ci/run long"]
fn a_thousand_containers_leave_nothing() -> anyhow::Result<()> {
    leave_nothing("thousand", 1_000)
}

/// Runs image containers with addresses and host ports, and checks for leaks.
fn leave_nothing(name: &'static str, containers: usize) -> anyhow::Result<()> {
    require_isolation!();
    let Some(busybox) = super::busybox() else {
        return Ok(());
    };
    on_hosts(name, async move |scene: TwoHosts| {
        let images = scene.directory.join("images");
        proffer::local::pack(&busybox, &images.join("box"))?;
        let cluster = scene.cluster(&format!("networks-{name}"));
        let cluster = cluster.agent_arg(format!("--image-dir={}", images.display()));
        let mut cluster = cluster.start().await?;
        let mut framework = cluster.framework(name).await?;
        run(&mut framework, 1).await?;
        let mut before = String::new();
        until("the first container to be gone", async || {
            let last = std::mem::replace(&mut before, traces(&mut cluster, &[])?);
            Ok(before.contains("records 0,") && before.contains("files 0,") && before == last)
        })
        .await?;
        let began = Instant::now();
        let mut left = containers;
        while left > 0 {
            let count = left.min(TOGETHER);
            run(&mut framework, count).await?;
            left -= count;
        }
        println!("{containers} containers ran in {:.1} s", began.elapsed().as_secs_f64());
        let mut now = String::new();
        let gone = until("nothing to be left", async || {
            now = traces(&mut cluster, &[])?;
            Ok(now == before)
        });
        let gone = gone.await;
        gone.with_context(|| format!("there is {now}, and was {before}"))?;
        cluster.stop().await
    })
}

/// Runs this many tasks concurrently to completion.
async fn run(framework: &mut TestFramework, count: usize) -> anyhow::Result<()> {
    let info = TaskInfo {
        name: "short".into(),
        command: Some(CommandInfo {
            shell: Some(false),
            arguments: vec!["true".into()],
            ..CommandInfo::default()
        }),
        container: Some(container(vec![NetworkInfo {
            name: Some("default".into()),
            ..NetworkInfo::default()
        }])),
        ..TaskInfo::default()
    };
    let task = Task::from(info).image("box").cpus(0.05).mem(16.0);
    let mut open = Vec::new();
    while open.len() < count {
        let offer = framework.next_offer_of(0.05, 16.0).await?;
        let mut matcher = Matcher::new([&offer]);
        let places = (open.len()..count).map_while(|_| matcher.place(task.shape()));
        let tasks: Vec<TaskInfo> = places
            .map(|place| {
                let id = format!("short-{}", uuid::Uuid::new_v4());
                task.clone().with_id(id).at(&place)
            })
            .collect();
        open.extend(tasks.iter().map(|task| task.task_id.clone()));
        framework.launch_infos(&offer, tasks).await?;
    }
    let all = |framework: &mut TestFramework| {
        let ended = framework
            .updates()
            .iter()
            .filter(|status| proffer_sdk::is_terminal(status.state()));
        let ended: std::collections::BTreeMap<_, _> = ended.map(|status| (&status.task_id, status)).collect();
        let all = open.iter().map(|id| ended.get(id).map(|status| status.state() as i32));
        all.collect::<Option<Vec<_>>>()
    };
    let states = framework.until("the ends of all tasks", all).await?;
    let finished = proffer_proto::v1::TaskState::TaskFinished as i32;
    anyhow::ensure!(states.iter().all(|state| *state == finished), "{states:?}");
    Ok(())
}
