//! Custom executors, which run a framework's tasks in their own way inside one container.
//!
//! [`run`] drives an [`Executor`]. It finds the agent through environment variables, subscribes, and resubscribes after
//! a disconnection or an agent restart. It resends updates until they are acknowledged, and never delivers a task
//! twice. If the agent does not return within the recovery timeout, the run ends, because the agent would kill the
//! executor anyway.
//!
//! A task selects its executor with an `ExecutorInfo`. The agent starts the executor for the first such task.
//!
//! # A complete executor
//!
//! This executor counts the characters in each task's `data`, and returns the count in the `data` of the final update.
//!
//! ```no_run
//! use proffer_sdk::tokio;
//! use proffer_sdk::executor::{Context, Executor, Options, run};
//! use proffer_sdk::proto::v1::{KillPolicy, TaskId, TaskInfo, TaskState, TaskStatus};
//!
//! struct Counter;
//!
//! impl Executor for Counter {
//!     type Message = (TaskId, usize);
//!
//!     async fn launch(&mut self, context: &mut Context<Self::Message>, task: TaskInfo) {
//!         context.running(&task.task_id);
//!         let sender = context.sender();
//!         std::thread::spawn(move || {
//!             let letters = String::from_utf8_lossy(task.data()).chars().count();
//!             sender.send((task.task_id, letters))
//!         });
//!     }
//!
//!     async fn message(&mut self, context: &mut Context<Self::Message>, (task_id, letters): Self::Message) {
//!         context.update(TaskStatus {
//!             data: Some(letters.to_string().into()),
//!             ..context.status(&task_id, TaskState::TaskFinished)
//!         });
//!     }
//!
//!     async fn kill(&mut self, context: &mut Context<Self::Message>, task_id: TaskId, _: Option<KillPolicy>) {
//!         context.killed(&task_id);
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     run(Counter, Options::from_environment()?).await?;
//!     Ok(())
//! }
//! ```

mod connection;
mod context;
mod driver;
mod options;
mod outbound;

use proffer_proto::v1::executor::event::Subscribed;
use proffer_proto::v1::{KillPolicy, TaskId, TaskInfo};

pub use context::Context;
pub use driver::{RunError, run};
pub use options::{BadEnvironment, Options};

/// The handlers of a custom executor. [`run`] calls them sequentially.
///
/// A running handler blocks all others, so do the actual work in threads, async tasks or child processes. Send the
/// results to [`Executor::message`] with [`Context::sender`].
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use proffer_sdk::tokio;
/// use proffer_sdk::proto::v1::{KillPolicy, TaskId, TaskInfo, TaskState};
/// use proffer_sdk::executor::{Context, Executor, run};
/// use proffer_sdk::testing::FakeAgent;
///
/// struct Done;
///
/// impl Executor for Done {
///     type Message = ();
///
///     async fn launch(&mut self, context: &mut Context<()>, task: TaskInfo) {
///         context.finished(&task.task_id);
///     }
///
///     async fn kill(&mut self, context: &mut Context<()>, task_id: TaskId, _: Option<KillPolicy>) {
///         context.killed(&task_id);
///     }
/// }
///
/// let mut agent = FakeAgent::start().await;
/// let running = tokio::spawn(run(Done, agent.options()));
/// agent.subscribed().await;
/// agent.launch(TaskInfo { task_id: "t1".into(), ..Default::default() });
/// let status = agent.update().await;
/// assert_eq!(status.state(), TaskState::TaskFinished);
/// agent.acknowledge(&status);
/// agent.shut_down();
/// running.await.unwrap().unwrap();
/// # });
/// ```
#[allow(unused_variables)]
pub trait Executor: Send {
    /// The type of the messages that the executor sends to itself, or `()` if there are none.
    type Message: Send + 'static;

    /// Called after this process's first subscription.
    fn registered(
        &mut self,
        context: &mut Context<Self::Message>,
        subscribed: &Subscribed,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called after each later subscription. Unacknowledged updates have already been resent.
    fn reregistered(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called to launch a task. Report its state with [`Context::update`], at least when it terminates.
    fn launch(&mut self, context: &mut Context<Self::Message>, task: TaskInfo) -> impl Future<Output = ()> + Send;

    /// Called to launch a task group. The default calls [`launch`](Self::launch) for each task in order.
    fn launch_group(
        &mut self,
        context: &mut Context<Self::Message>,
        tasks: Vec<TaskInfo>,
    ) -> impl Future<Output = ()> + Send {
        async move {
            for task in tasks {
                self.launch(context, task).await;
            }
        }
    }

    /// Called to kill a non-terminal task within the policy's grace period. May be called more than once for a task.
    fn kill(
        &mut self,
        context: &mut Context<Self::Message>,
        task_id: TaskId,
        policy: Option<KillPolicy>,
    ) -> impl Future<Output = ()> + Send;

    /// Called with data sent by the scheduler.
    fn framework_message(
        &mut self,
        context: &mut Context<Self::Message>,
        data: Vec<u8>,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called with a message sent through [`Context::sender`].
    fn message(
        &mut self,
        context: &mut Context<Self::Message>,
        message: Self::Message,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the executor must exit. Kill the tasks and call [`Context::stop`] within
    /// [`Options::shutdown_grace`]. The default reports all tasks as killed immediately, which suits tasks that die
    /// with the process.
    fn shutdown(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async move {
            let tasks: Vec<TaskId> = context.tasks().map(|task| task.task_id.clone()).collect();
            for task_id in tasks {
                context.killed(&task_id);
            }
            context.stop();
        }
    }

    /// Called when the subscription breaks. The driver resubscribes automatically.
    fn disconnected(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }
}
