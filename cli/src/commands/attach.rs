//! `proffer attach`: connects the terminal to a running task.

use std::process::ExitCode;

use proffer_proto::v1::agent::{Call, call};
use proffer_proto::v1::{ContainerId, Task};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::exec::Signals;
use super::session::stdio;
use super::session::{self, TargetArgs, agent_failure};
use super::terminal::{self, RawTerminal};
use super::{ClusterArgs, logs, state_name};
use crate::exit::Failure;
use crate::platform;

const INPUT_QUEUE_CAPACITY: usize = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct AttachArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Show the output only; do not forward input.
    #[arg(long)]
    no_stdin: bool,
    /// Keys that detach from the task, such as `ctrl-p,ctrl-q`, `ctrl-]` or `q`.
    #[arg(long, default_value = "ctrl-p,ctrl-q", value_name = "KEYS", value_parser = DetachKeys::parse)]
    detach_keys: DetachKeys,
}

/// The key sequence that detaches.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DetachKeys(Vec<u8>);

impl DetachKeys {
    fn parse(text: &str) -> Result<Self, String> {
        let key = |name: &str| match (
            name.strip_prefix("ctrl-").unwrap_or(name).as_bytes(),
            name.starts_with("ctrl-"),
        ) {
            ([letter @ b'a'..=b'z'], true) => Ok(letter - b'a' + 1),
            ([symbol @ (b'@' | b'[' | b'\\' | b']' | b'^' | b'_')], true) => Ok(symbol - b'@'),
            ([symbol @ b'!'..=b'~'], false) => Ok(*symbol),
            _ => Err(format!(
                "`{name}` is not a key; expected a character, or ctrl- with one of a-z @ [ \\ ] ^ _"
            )),
        };
        text.split(',').map(key).collect::<Result<_, _>>().map(DetachKeys)
    }
}

/// Detects the detach keys in the input, even if they span several reads.
struct DetachFilter {
    keys: Vec<u8>,
    matched: usize,
}

impl DetachFilter {
    /// Returns the bytes to forward, and true if the whole key sequence was typed. Bytes that begin the sequence are
    /// held back, and forwarded if the next byte does not continue it.
    fn filter(&mut self, bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut input = self.keys[..self.matched].to_vec();
        let mut detaches = false;
        for byte in bytes {
            input.push(*byte);
            let mut lengths = (1..=self.keys.len()).rev();
            let longest = lengths.find(|length| input.ends_with(&self.keys[..*length]));
            self.matched = longest.unwrap_or(0);
            detaches = longest == Some(self.keys.len());
            if detaches {
                break;
            }
        }
        input.truncate(input.len() - self.matched);
        (input, detaches)
    }
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &AttachArgs) -> Result<ExitCode, Failure> {
    let (task, id, mut agent) = args.target.find(cluster).await?;
    let container = task.container.as_ref();
    let tty = container.is_some_and(|container| container.tty_info.is_some());
    let forwards_input = !args.no_stdin && (tty || container.is_some_and(|container| container.stdin()));
    let output = Call {
        r#type: Some(call::Type::AttachContainerOutput.into()),
        attach_container_output: Some(call::AttachContainerOutput {
            container_id: id.clone(),
        }),
        ..Default::default()
    };
    let mut messages = agent.output(output).await.map_err(agent_failure)?;
    let raw = (tty && forwards_input).then(RawTerminal::new).transpose()?;
    if !forwards_input && !args.no_stdin {
        eprintln!(
            "proffer: task {} has no terminal and no standard input, so input is not forwarded",
            task.task_id
        );
    }
    let (calls, outbound) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let input_call = tokio::spawn(async move { agent.input(ReceiverStream::new(outbound)).await });
    let keys = DetachFilter {
        keys: args.detach_keys.0.clone(),
        matched: 0,
    };
    let detached = async {
        if forwards_input && forward_input(tty, id, keys, calls).await? {
            return Ok::<(), Failure>(());
        }
        // Input is no longer forwarded, so the detach keys cannot arrive.
        std::future::pending().await
    };
    tokio::pin!(input_call, detached);
    let mut signals = Signals::new()?;
    let mut is_input_closed = false;
    let finished = loop {
        tokio::select! {
            message = messages.message() => {
                if let Some(end) = session::write_output(message.map_err(Into::into)) {
                    break end;
                }
            }
            input_result = &mut input_call, if forwards_input && !is_input_closed => {
                is_input_closed = true;
                if let Ok(Err(error)) = input_result {
                    break Err(agent_failure(error));
                }
            }
            result = &mut detached => break result.map(|()| false),
            _signal = signals.next() => break Ok(false),
        }
    };
    drop(raw);
    match finished? {
        true => outcome(cluster, &task).await,
        false => {
            eprintln!("proffer: detached; task {} keeps running", task.task_id);
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Sends the input and the terminal's size. Returns true when the detach keys are typed, and false at the end of the input.
async fn forward_input(
    tty: bool,
    id: ContainerId,
    mut keys: DetachFilter,
    calls: mpsc::Sender<Call>,
) -> Result<bool, Failure> {
    let _ = calls.send(session::attach(id)).await;
    let size = terminal::size();
    if tty && size.window_size.is_some() {
        let _ = calls.send(session::resized(size)).await;
    }
    let mut stdin = stdio::read_input();
    let mut window_changes = platform::window_changes()?;
    loop {
        let call = tokio::select! {
            Some(chunk) = stdin.recv() => {
                let chunk = chunk?;
                match keys.filter(&chunk) {
                    (_, true) => return Ok(true),
                    // An empty chunk would signal the end of input.
                    (forwarded, false) if forwarded.is_empty() && !chunk.is_empty() => continue,
                    (forwarded, false) => session::input_data(&forwarded),
                }
            }
            Some(()) = window_changes.recv(), if tty => session::resized(terminal::size()),
            else => return Ok(false),
        };
        if calls.send(call).await.is_err() {
            return Ok(false);
        }
    }
}

/// Waits for the task's terminal state at the master, and converts it to an exit code.
async fn outcome(cluster: &ClusterArgs, task: &Task) -> Result<ExitCode, Failure> {
    // The output ends shortly before the terminal status arrives.
    match cluster.wait_for_end(task).await? {
        Some(finished) if state_name(finished.state()) == "FINISHED" => {
            logs::check_loss(&finished).map(|()| ExitCode::SUCCESS)
        }
        finished => {
            let state = finished.map_or("ended", |task| state_name(task.state()));
            Err(Failure::failed(format!("task {}: {state}", task.task_id)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_however_they_are_typed() {
        let keys = |text| DetachKeys::parse(text).map(|keys| keys.0);
        assert_eq!(keys("ctrl-p,ctrl-q"), Ok(vec![16, 17]));
        assert_eq!(keys("ctrl-],q"), Ok(vec![29, b'q']));
        for bad in ["", "ctrl-", "ctrl-1", "ab", "a,,b"] {
            assert!(keys(bad).is_err(), "{bad}");
        }
        let mut detach = DetachFilter {
            keys: vec![16, 17],
            matched: 0,
        };
        assert_eq!(detach.filter(b"ab"), (b"ab".to_vec(), false));
        assert_eq!(detach.filter(&[b'c', 16]), (b"c".to_vec(), false));
        assert_eq!(detach.filter(b"d"), (vec![16, b'd'], false));
        assert_eq!(detach.filter(&[16]), (vec![], false));
        assert_eq!(detach.filter(&[16]), (vec![16], false));
        assert_eq!(detach.filter(&[17, b'x']), (vec![], true));

        let mut repeating = DetachFilter {
            keys: b"aab".to_vec(),
            matched: 0,
        };
        assert_eq!(repeating.filter(b"aaab"), (b"a".to_vec(), true));
    }
}
