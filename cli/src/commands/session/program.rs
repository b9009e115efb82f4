//! An `exec` session: a program in a nested container of a task, which is killed when its output stream is dropped.

use proffer_proto::v1::agent::{Call, ProcessIo, call};
use proffer_proto::v1::{CommandInfo, ContainerId, ContainerInfo, Environment, TtyInfo, container_info, environment};
use proffer_sdk::CallError;
use proffer_sdk::operator::AgentClient;
use proffer_units::unix_time;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};

use super::{agent_failure, attach, exit_code};
use crate::exit::Failure;

/// Capacity of the queue of messages that carry standard input to the agent. A full queue applies backpressure.
const INPUT_QUEUE_CAPACITY: usize = 4;

/// A program to run.
pub(crate) struct Program {
    pub(crate) argv: Vec<String>,
    /// Variables in addition to those of the task.
    pub(crate) env: Vec<(String, String)>,
    pub(crate) terminal: Option<TtyInfo>,
}

/// A running program.
pub(crate) struct Session {
    agent: AgentClient,
    id: ContainerId,
}

impl Session {
    /// Starts a program, and returns its output too.
    pub(crate) async fn launch(
        mut agent: AgentClient,
        parent: ContainerId,
        program: Program,
    ) -> Result<(Self, impl Stream<Item = Result<ProcessIo, CallError>> + Unpin), Failure> {
        let id = ContainerId {
            value: format!("exec-{}-{}", std::process::id(), unix_time::now().as_nanos()),
            parent: Some(Box::new(parent)),
        };
        let output = agent.output(program.launch(id.clone())).await.map_err(agent_failure)?;
        Ok((Self { agent, id }, output.map(|message| message.map_err(Into::into))))
    }

    /// Returns the queue for the program's input, and the call that sends it to the agent.
    pub(crate) fn input(&self) -> (mpsc::Sender<Call>, impl Future<Output = Result<(), CallError>> + use<>) {
        let (calls, queue) = mpsc::channel(INPUT_QUEUE_CAPACITY);
        let outbound = tokio_stream::once(attach(self.id.clone())).chain(ReceiverStream::new(queue));
        let mut agent = self.agent.clone();
        (calls, async move { agent.input(outbound).await })
    }

    pub(crate) async fn signal(&mut self, signal: i32) -> Result<(), CallError> {
        let call = Call {
            r#type: Some(call::Type::KillContainer.into()),
            kill_container: Some(call::KillContainer {
                container_id: self.id.clone(),
                signal: Some(signal),
            }),
            ..Default::default()
        };
        self.agent.submit(call).await.map(drop)
    }

    /// Waits for the program and returns its exit code, or 128 plus the signal number, as shells do.
    pub(crate) async fn wait(mut self) -> Result<u8, Failure> {
        let wait = Call {
            r#type: Some(call::Type::WaitContainer.into()),
            wait_container: Some(call::WaitContainer {
                container_id: self.id.clone(),
            }),
            ..Default::default()
        };
        let response = self.agent.submit(wait).await.map_err(agent_failure)?;
        let remove = Call {
            r#type: Some(call::Type::RemoveContainer.into()),
            remove_container: Some(call::RemoveContainer { container_id: self.id }),
            ..Default::default()
        };
        let _ = self.agent.submit(remove).await;
        let status = response.wait_container.and_then(|wait| wait.exit_status);
        let status = status
            .ok_or_else(|| Failure::failed("the program was killed with its container; its exit code is not known"))?;
        Ok(exit_code(status))
    }
}

impl Program {
    fn launch(self, container_id: ContainerId) -> Call {
        let variables = self.env.into_iter().map(|(name, value)| environment::Variable {
            name,
            value: Some(value),
            ..Default::default()
        });
        let command = CommandInfo {
            shell: Some(false),
            value: self.argv.first().cloned(),
            arguments: self.argv,
            environment: Some(Environment {
                variables: variables.collect(),
            }),
            ..Default::default()
        };
        let container = self.terminal.map(|terminal| ContainerInfo {
            r#type: container_info::Type::Mesos.into(),
            tty_info: Some(terminal),
            ..Default::default()
        });
        Call {
            r#type: Some(call::Type::LaunchNestedContainerSession.into()),
            launch_nested_container_session: Some(call::LaunchNestedContainerSession {
                container_id,
                command: Some(command),
                container,
            }),
            ..Default::default()
        }
    }
}
