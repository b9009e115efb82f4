//! `proffer exec`: runs a program in a task's container.

use std::process::ExitCode;

use proffer_proto::v1::agent::{Call, call};
use proffer_proto::v1::{CommandInfo, ContainerId, ContainerInfo, Environment, container_info, environment};
use proffer_sdk::operator::AgentClient;
use proffer_units::unix_time;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::session::stdio::{self, BROKEN_PIPE_CODE};
use super::session::{self, TargetArgs, agent_failure};
use super::terminal::{self, RawTerminal};
use super::{ClusterArgs, name_and_value};
use crate::exit::Failure;
use crate::platform;

/// Capacity of the queue of messages that carry standard input to the agent. A full queue applies backpressure.
const INPUT_QUEUE_CAPACITY: usize = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    program: ProgramArgs,
}

/// The program to run, with its options.
#[derive(Debug, clap::Args)]
pub(crate) struct ProgramArgs {
    /// Forward standard input; without this flag it is empty.
    #[arg(long, short)]
    interactive: bool,
    /// Allocate a terminal for the program.
    #[arg(long, short)]
    tty: bool,
    /// Environment variable for the program, in addition to those of the task; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = name_and_value)]
    env: Vec<(String, String)>,
    /// Program and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &ExecArgs) -> Result<ExitCode, Failure> {
    run_in(cluster, &args.target, &args.program).await
}

/// Runs a program in the container of a task.
pub(crate) async fn run_in(
    cluster: &ClusterArgs,
    target: &TargetArgs,
    args: &ProgramArgs,
) -> Result<ExitCode, Failure> {
    let (_task, container, mut agent) = target.find(cluster).await?;
    let id = nested_container_id(container);
    let mut messages = agent.output(launch(args, id.clone())).await.map_err(agent_failure)?;
    let raw = (args.tty && args.interactive).then(RawTerminal::new).transpose()?;
    let (calls, outbound) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let mut input_call = {
        let mut agent = agent.clone();
        tokio::spawn(async move { agent.input(ReceiverStream::new(outbound)).await })
    };
    let mut input_task = tokio::spawn(forward_input(args.interactive, args.tty, id.clone(), calls));
    let mut signals = Signals::new()?;
    let mut is_forwarding = true;
    // `Ok(true)` if all of the program's output was written.
    let finished = loop {
        tokio::select! {
            message = messages.message() => {
                if let Some(end) = session::write_output(message.map_err(Into::into)) {
                    break end;
                }
            }
            result = &mut input_task, if is_forwarding => {
                is_forwarding = false;
                if let Ok(Err(failure)) = result {
                    break Err(failure);
                }
            }
            signal = signals.next() => kill(&mut agent, &id, signal).await,
            result = &mut input_call, if !input_call.is_finished() => {
                if let Ok(Err(error)) = result && error.is_rejection() {
                    tracing::debug!(%error, "the agent no longer accepts input");
                }
            }
        }
    };
    input_task.abort();
    input_call.abort();
    // Restore the terminal before any early return.
    drop(raw);
    let is_complete = finished?;
    drop(messages);
    let code = wait_for_exit(&mut agent, id).await?;
    Ok(if is_complete {
        code
    } else {
        ExitCode::from(BROKEN_PIPE_CODE)
    })
}

/// Returns a unique id for the session's nested container.
fn nested_container_id(parent: ContainerId) -> ContainerId {
    let now = unix_time::now().as_nanos();
    ContainerId {
        value: format!("exec-{}-{now}", std::process::id()),
        parent: Some(Box::new(parent)),
    }
}

fn launch(args: &ProgramArgs, container_id: ContainerId) -> Call {
    let terminal = std::env::var("TERM").ok().filter(|_| args.tty);
    let terminal = terminal.map(|kind| ("TERM".to_owned(), kind));
    let variables = terminal.into_iter().chain(args.env.iter().cloned());
    let variables = variables.map(|(name, value)| environment::Variable {
        name,
        value: Some(value),
        ..Default::default()
    });
    let command = CommandInfo {
        shell: Some(false),
        value: Some(args.command[0].clone()),
        arguments: args.command.clone(),
        environment: Some(Environment {
            variables: variables.collect(),
        }),
        ..Default::default()
    };
    let container = args.tty.then(|| ContainerInfo {
        r#type: container_info::Type::Mesos.into(),
        tty_info: Some(terminal::size()),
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

/// Forwards standard input and terminal size changes until the agent stops accepting them.
async fn forward_input(
    interactive: bool,
    tty: bool,
    id: ContainerId,
    calls: mpsc::Sender<Call>,
) -> Result<(), Failure> {
    let _ = calls.send(session::attach(id)).await;
    let mut stdin = if interactive {
        stdio::read_input()
    } else {
        mpsc::channel(1).1
    };
    // A terminal stays open without input.
    if !interactive && !tty {
        let _ = calls.send(session::input_data(&[])).await;
    }
    let mut window_changes = platform::window_changes()?;
    loop {
        let call = tokio::select! {
            Some(chunk) = stdin.recv() => session::input_data(&chunk?),
            Some(()) = window_changes.recv(), if tty => session::resized(terminal::size()),
            else => return Ok(()),
        };
        if calls.send(call).await.is_err() {
            return Ok(());
        }
    }
}

/// Receives the signals that are forwarded to the remote program. In raw mode, keys such as Ctrl-C go to the remote
/// terminal instead.
pub(crate) struct Signals {
    interrupt: platform::Interrupt,
    terminate: platform::Terminate,
    hang_up: platform::HangUp,
}

impl Signals {
    /// The number of SIGTERM on Linux.
    pub(crate) const TERMINATE: i32 = 15;

    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Signals {
            interrupt: platform::interrupts()?,
            terminate: platform::terminations()?,
            hang_up: platform::hang_ups()?,
        })
    }

    pub(crate) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.interrupt.recv() => 2,
            _ = self.terminate.recv() => Self::TERMINATE,
            _ = self.hang_up.recv() => 1,
        }
    }
}

async fn kill(agent: &mut AgentClient, id: &ContainerId, signal: i32) {
    let call = Call {
        r#type: Some(call::Type::KillContainer.into()),
        kill_container: Some(call::KillContainer {
            container_id: id.clone(),
            signal: Some(signal),
        }),
        ..Default::default()
    };
    if let Err(error) = agent.submit(call).await {
        eprintln!("proffer: cannot forward the signal: {error}");
    }
}

/// Waits for the program and returns its exit code, or 128 plus the signal number, as shells do.
async fn wait_for_exit(agent: &mut AgentClient, id: ContainerId) -> Result<ExitCode, Failure> {
    let wait = Call {
        r#type: Some(call::Type::WaitContainer.into()),
        wait_container: Some(call::WaitContainer {
            container_id: id.clone(),
        }),
        ..Default::default()
    };
    let response = agent.submit(wait).await.map_err(agent_failure)?;
    let remove = Call {
        r#type: Some(call::Type::RemoveContainer.into()),
        remove_container: Some(call::RemoveContainer { container_id: id }),
        ..Default::default()
    };
    let _ = agent.submit(remove).await;
    let status = response.wait_container.and_then(|wait| wait.exit_status);
    let status = status
        .ok_or_else(|| Failure::failed("the program was killed with its container; its exit code is not known"))?;
    Ok(ExitCode::from(session::exit_code(status)))
}
