//! `proffer exec`: runs a program in a task's container.

use std::process::ExitCode;

use proffer_proto::v1::agent::Call;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;

use super::session::program::{Program, Session};
use super::session::stdio::{self, BROKEN_PIPE_CODE};
use super::session::{self, TargetArgs};
use super::terminal::{self, RawTerminal};
use super::{ClusterArgs, name_and_value};
use crate::exit::Failure;
use crate::platform;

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
    let (_task, container, agent) = target.find(cluster).await?;
    let terminal = std::env::var("TERM").ok().filter(|_| args.tty);
    let terminal = terminal.map(|kind| ("TERM".to_owned(), kind));
    let program = Program {
        argv: args.command.clone(),
        env: terminal.into_iter().chain(args.env.iter().cloned()).collect(),
        terminal: args.tty.then(terminal::size),
    };
    let (mut session, mut messages) = Session::launch(agent, container, program).await?;
    let raw = (args.tty && args.interactive).then(RawTerminal::new).transpose()?;
    let (calls, input_call) = session.input();
    let mut input_call = tokio::spawn(input_call);
    let mut input_task = tokio::spawn(forward_input(args.interactive, args.tty, calls));
    let mut signals = Signals::new()?;
    let mut is_forwarding = true;
    // `Ok(true)` if all of the program's output was written.
    let finished = loop {
        tokio::select! {
            message = messages.next() => {
                if let Some(end) = session::write_output(message.transpose()) {
                    break end;
                }
            }
            result = &mut input_task, if is_forwarding => {
                is_forwarding = false;
                if let Ok(Err(failure)) = result {
                    break Err(failure);
                }
            }
            signal = signals.next() => {
                if let Err(error) = session.signal(signal).await {
                    eprintln!("proffer: cannot forward the signal: {error}");
                }
            }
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
    let code = session.wait().await?;
    Ok(ExitCode::from(if is_complete { code } else { BROKEN_PIPE_CODE }))
}

/// Forwards standard input and terminal size changes until the agent stops accepting them.
async fn forward_input(interactive: bool, tty: bool, calls: mpsc::Sender<Call>) -> Result<(), Failure> {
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
