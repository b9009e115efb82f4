//! A custom executor whose tasks return results of a chosen size.
//!
//! A task's `data` is `BYTES WHEN`. `WHEN` is a delay in milliseconds, or `disconnected` for the loss of the agent.

use std::time::Duration;

use proffer_proto::v1::{KillPolicy, TaskId, TaskInfo, TaskState, TaskStatus};
use proffer_sdk::executor::{self, Context, Executor, Options};

#[derive(Default)]
struct ResultExecutor {
    on_disconnection: Vec<TaskStatus>,
}

impl Executor for ResultExecutor {
    type Message = TaskStatus;

    async fn launch(&mut self, context: &mut Context<TaskStatus>, task: TaskInfo) {
        let text = String::from_utf8_lossy(task.data());
        let (bytes, when) = text.split_once(' ').expect("BYTES WHEN");
        let result = TaskStatus {
            data: Some(vec![b'r'; bytes.parse().expect("a size")]),
            ..context.status(&task.task_id, TaskState::TaskFinished)
        };
        context.running(&task.task_id);
        if when == "disconnected" {
            return self.on_disconnection.push(result);
        }
        let delay = Duration::from_millis(when.parse().expect("a delay"));
        let sender = context.sender();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            // The executor may have been shut down.
            let _ = sender.send(result);
        });
    }

    async fn message(&mut self, context: &mut Context<TaskStatus>, result: TaskStatus) {
        context.update(result);
    }

    async fn disconnected(&mut self, context: &mut Context<TaskStatus>) {
        self.on_disconnection
            .drain(..)
            .for_each(|result| context.update(result));
    }

    async fn kill(&mut self, context: &mut Context<TaskStatus>, task_id: TaskId, _: Option<KillPolicy>) {
        context.killed(&task_id);
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> anyhow::Result<()> {
    executor::run(ResultExecutor::default(), Options::from_environment()?).await?;
    Ok(())
}
