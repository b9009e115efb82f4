use std::time::Duration;

use proffer_sdk::program::{Config, run};
use proffer_sdk::proto::v1::scheduler::call;
use proffer_sdk::proto::v1::{TaskInfo, TaskState};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::{Masters, tokio};

use super::*;

/// Runs the program until it exits. Dropping the future simulates `kill -9`.
async fn start(masters: Masters) -> anyhow::Result<()> {
    start_with(masters, "./first\n./second\n \n").await
}

async fn start_with(masters: Masters, commands: &str) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, commands)?;
    let args = Args::parse_from(["batch".as_ref(), file.path()]);
    let standby = async { Ok(program::listen(Config::new(masters, "batch"), args).await?) };
    tokio::time::timeout(Duration::from_secs(60), run(None, standby)).await?
}

fn offer(master: &FakeMaster, id: &str) {
    master.offers(vec![testing::offer(id, "a1", 1.0, 256.0, 31000..=31000)]);
}

async fn launched(master: &mut FakeMaster) -> Vec<TaskInfo> {
    let operations = master.accept().await.operations;
    let launches = operations.into_iter().filter_map(|operation| operation.launch);
    launches.flat_map(|launch| launch.task_infos).collect()
}

#[tokio::test]
async fn a_command_runs_once_though_its_scheduler_is_killed() {
    let mut master = FakeMaster::start().await;
    let first = tokio::spawn(start(master.masters()));
    assert_eq!(master.subscribe().await.framework_info.id, None);
    offer(&master, "o1");
    let tasks = launched(&mut master).await;
    assert_eq!(tasks.len(), 2);
    master.update(testing::status(&tasks[0].task_id, "a1", TaskState::TaskFinished));
    master.acknowledge().await;
    master.call(call::Type::Suppress).await;
    first.abort();

    master.recover(true);
    let second = tokio::spawn(start(master.masters()));
    assert!(master.subscribe().await.framework_info.id.is_some());
    offer(&master, "o2");
    master.update(testing::status(&tasks[1].task_id, "a1", TaskState::TaskRunning));
    master.acknowledge().await;
    master.recover(false);
    master.call(call::Type::Suppress).await;
    assert!(master.calls_so_far(call::Type::Accept).is_empty());

    master.update(testing::status(&tasks[1].task_id, "a1", TaskState::TaskGone));
    master.call(call::Type::Revive).await;
    offer(&master, "o3");
    let again = launched(&mut master).await;
    assert_eq!((again.len(), again[0].name.as_str()), (1, "0002"));
    master.update(testing::status(&again[0].task_id, "a1", TaskState::TaskFailed));
    master.call(call::Type::Teardown).await;
    assert_eq!(second.await.unwrap().unwrap_err().to_string(), "line 0002: failed");

    // A standby that takes over afterwards has nothing left to do, and reports the same failure.
    let third = start(master.masters()).await;
    assert_eq!(third.unwrap_err().to_string(), "line 0002: failed earlier");
    assert!(master.calls_so_far(call::Type::Accept).is_empty());
}

#[tokio::test]
async fn commands_that_were_refused_run_the_next_time() {
    let mut master = FakeMaster::start().await;
    for state in [TaskState::TaskError, TaskState::TaskFinished] {
        let process = tokio::spawn(start(master.masters()));
        master.subscribe().await;
        offer(&master, "o1");
        let tasks = launched(&mut master).await;
        assert_eq!(tasks.len(), 2);
        for task in tasks {
            master.update(testing::status(&task.task_id, "a1", state));
        }
        assert_eq!(process.await.unwrap().is_ok(), state == TaskState::TaskFinished);
    }

    let other_file = start_with(master.masters(), "./other\n").await;
    assert!(other_file.unwrap_err().to_string().contains("use a new --name"));
}

#[test]
fn the_page_about_this_program_shows_it() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides/write-a-framework.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (program, _) = include_str!("main.rs").split_once("\n#[cfg(test)]").unwrap();
    assert!(program.lines().count() < 100, "the example has grown too long");
    let (before, rest) = page.split_once("<!-- program -->\n").unwrap();
    let (_, after) = rest.split_once("<!-- end -->").unwrap();
    let expected = format!("{before}<!-- program -->\n```rust\n{program}```\n<!-- end -->{after}");
    if std::env::var_os("PROFFER_WRITE_DOCS").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(
            page == expected,
            "regenerate the page: PROFFER_WRITE_DOCS=1 cargo test --workspace --bin batch"
        );
    }
}
