//! Steps that run a command in instances, and the transfer of its input and output.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_packages::backup::Manifest;
use proffer_packages::steps::{Command, INDEX_PLACEHOLDER, Load, Selection};
use proffer_proto::v1::ContainerId;
use proffer_proto::v1::agent::process_io::data;
use proffer_proto::v1::agent::{Call, ProcessIo};
use proffer_sdk::CallError;
use proffer_sdk::operator::AgentClient;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::{Stream, StreamExt as _};

use super::context::{Context, Interruptions, StepFailure, unless_interrupted};
use super::instances::{self, Instance};
use crate::commands::exec::Signals;
use crate::commands::package::backups::{Draft, FileReader, FileWriter, Location};
use crate::commands::session::program::{Program, Session};
use crate::commands::session::stdio::BROKEN_PIPE_CODE;
use crate::commands::session::{self, TargetArgs};
use crate::exit::{Failure, FailureKind};

const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The size of one message with input.
const INPUT_CHUNK_BYTES: usize = 64 << 10;
/// The time that a program has after SIGTERM, and again after SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The agent also rejects the input of a program that has just exited. Its output then ends within this time.
const INPUT_FAILURE_GRACE: Duration = Duration::from_secs(10);

/// The backups that steps can load from.
pub(super) struct Sources<'a> {
    pub(super) location: &'a Location,
    pub(super) backups: &'a [Manifest],
    pub(super) selected: Option<&'a Manifest>,
}

/// One run of a command step.
pub(super) struct CommandRun<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) command: &'a Command,
    pub(super) outputs: &'a BTreeMap<String, String>,
    pub(super) sources: Option<&'a Sources<'a>>,
    pub(super) interruptions: &'a mut Interruptions,
}

/// The destination of a program's standard output.
enum Sink<'a, 'b> {
    Terminal,
    Variable(Vec<u8>),
    File(Box<FileWriter<'a, 'b>>),
}

impl Sources<'_> {
    pub(super) fn backup(&self, load: &Load) -> Result<&Manifest, Failure> {
        let found = match &load.backup {
            Some(id) => self.backups.iter().find(|backup| backup.id == *id),
            None => self.selected,
        };
        found.ok_or_else(|| {
            let (location, id) = (self.location, load.backup.as_deref().unwrap_or_default());
            Failure::not_found(format!(
                "a step loads from the backup {id}, which {location} does not have for this installation"
            ))
        })
    }
}

pub(super) fn file_name(pattern: &str, index: u32) -> String {
    pattern.replace(INDEX_PLACEHOLDER, &index.to_string())
}

impl CommandRun<'_> {
    /// Runs the command in each selected instance, and returns the text for `output`.
    pub(super) async fn run(mut self, mut draft: Option<&mut Draft<'_>>) -> Result<String, StepFailure> {
        let (context, command, id) = (self.context, self.command, &self.command.service);
        let service = unless_interrupted(self.interruptions, context.service(id)).await?;
        let takes_one = matches!(command.instances, Selection::Ready | Selection::Running);
        let may_skip = takes_one || command.instances == Selection::Reachable;
        let mut texts = Vec::new();
        for instance in instances::select(id, &service, &command.instances, self.outputs)? {
            let index = instance.state.index;
            let result = match unless_interrupted(self.interruptions, connect(context, id, &instance, may_skip)).await {
                Ok(Some(container)) => self.run_in(container, index, draft.as_deref_mut()).await,
                Ok(None) => continue,
                Err(failure) => Err(failure),
            };
            texts.push(result.map_err(|failure| StepFailure {
                message: format!("{id}.{index}: {}", failure.message),
                ..failure
            })?);
            if takes_one {
                break;
            }
        }
        if texts.is_empty() && (takes_one || command.save.is_some() || command.load.is_some()) {
            return Err(Failure::unreachable(format!("no instance of `{id}` is reachable")).into());
        }
        let text = texts.join("\n").trim().to_owned();
        match text.len() > OUTPUT_BYTES_MAX {
            true => Err(output_too_long().into()),
            false => Ok(text),
        }
    }

    async fn run_in(
        &mut self,
        container: (ContainerId, AgentClient),
        index: u32,
        draft: Option<&mut Draft<'_>>,
    ) -> Result<String, StepFailure> {
        let command = self.command;
        let input = match command.load.as_ref().zip(self.sources) {
            Some((load, sources)) => {
                Some(FileReader::open(sources.location, sources.backup(load)?, &file_name(&load.file, index)).await?)
            }
            None => None,
        };
        let mut sink = match (command.save.as_ref().zip(draft), &command.output) {
            (Some((pattern, draft)), _) => Sink::File(Box::new(draft.create(file_name(pattern, index)).await?)),
            (None, Some(_)) => Sink::Variable(Vec::new()),
            (None, None) => Sink::Terminal,
        };
        let mut result = self.execute(container, input, &mut sink).await;
        match sink {
            Sink::Terminal => result.map(|()| String::new()),
            Sink::Variable(bytes) => {
                result?;
                let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
                Ok(text
                    .ok_or_else(|| Failure::failed("its output is not text"))?
                    .trim()
                    .to_owned())
            }
            Sink::File(mut writer) => {
                if result.is_ok() {
                    result = unless_interrupted(self.interruptions, writer.finish()).await;
                }
                if result.is_err() {
                    let _ = timeout(STOP_TIMEOUT, writer.abort()).await;
                }
                result.map(|()| String::new())
            }
        }
    }

    async fn execute(
        &mut self,
        (container, agent): (ContainerId, AgentClient),
        input: Option<FileReader<'_>>,
        sink: &mut Sink<'_, '_>,
    ) -> Result<(), StepFailure> {
        let line = format!("cd \"$MESOS_SANDBOX\" || exit; {}", self.command.line);
        let program = Program {
            argv: vec!["/bin/sh".to_owned(), "-c".to_owned(), line],
            env: self.outputs.clone().into_iter().collect(),
            terminal: None,
        };
        let (session, mut messages) =
            unless_interrupted(self.interruptions, Session::launch(agent, container, program)).await?;
        let (calls, input_call) = session.input();
        let transfer = async {
            let failed_input = async {
                let error = input_call.await.err();
                sleep(INPUT_FAILURE_GRACE).await;
                error.map_or_else(
                    || Failure::failed("the agent has stopped reading the input"),
                    session::agent_failure,
                )
            };
            tokio::select! {
                drained = drain(&mut messages, sink) => drained,
                Err(failure) = feed(input, &calls) => Err(failure.into()),
                failure = failed_input => Err(failure.into()),
            }
        };
        if let Err(failure) = unless_interrupted(self.interruptions, transfer).await {
            stop(session, messages).await;
            return Err(failure);
        }
        match unless_interrupted(self.interruptions, session.wait()).await? {
            0 => Ok(()),
            code => Err(StepFailure {
                code,
                message: format!("the command exited with code {code}"),
            }),
        }
    }
}

/// Connects to the agent of an instance. With `may_skip`, returns `None` if the agent or the task is gone.
async fn connect(
    context: &Context<'_>,
    id: &str,
    instance: &Instance,
    may_skip: bool,
) -> Result<Option<(ContainerId, AgentClient)>, Failure> {
    let target = TargetArgs {
        task: instance
            .task
            .clone()
            .ok_or_else(|| Failure::not_found("it has no task"))?,
        framework: Some(context.framework.clone()),
        token_file: context.token_file.clone(),
    };
    match target.find(&context.scheduler.cluster).await {
        Ok((_, container, agent)) => Ok(Some((container, agent))),
        Err(failure) if may_skip && matches!(failure.kind, FailureKind::Unreachable | FailureKind::NotFound) => {
            // Unreachable masters say nothing about the instance.
            context.scheduler.cluster.whoami().await?;
            eprintln!("warning: skipping {id}.{}: {failure}", instance.state.index);
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

/// Sends the input. The end of the file follows only an intact one, so a program never takes a part for the whole.
async fn feed(mut input: Option<FileReader<'_>>, calls: &mpsc::Sender<Call>) -> Result<(), Failure> {
    while let Some(reader) = &mut input
        && let Some(bytes) = reader.next().await?
    {
        for chunk in bytes.chunks(INPUT_CHUNK_BYTES) {
            if calls.send(session::input_data(chunk)).await.is_err() {
                return Ok(());
            }
        }
    }
    let _ = calls.send(session::input_data(&[])).await;
    Ok(())
}

async fn drain(
    messages: &mut (impl Stream<Item = Result<ProcessIo, CallError>> + Unpin),
    sink: &mut Sink<'_, '_>,
) -> Result<(), StepFailure> {
    loop {
        let message = messages.next().await.transpose();
        let data = message
            .as_ref()
            .ok()
            .and_then(|message| message.as_ref()?.data.as_ref());
        match (data.filter(|data| data.r#type() != data::Type::Stderr), &mut *sink) {
            (Some(data), Sink::File(writer)) => writer.write(data.data()).await?,
            (Some(data), Sink::Variable(bytes)) if bytes.len() + data.data().len() <= OUTPUT_BYTES_MAX => {
                bytes.extend(data.data());
            }
            (Some(_), Sink::Variable(_)) => return Err(output_too_long().into()),
            _ => match session::write_output(message).transpose()? {
                None => {}
                Some(true) => return Ok(()),
                Some(false) => {
                    let (code, message) = (BROKEN_PIPE_CODE, "the reader of the output has exited".to_owned());
                    return Err(StepFailure { code, message });
                }
            },
        }
    }
}

/// Terminates a program and waits for it, so that it does not run beside the steps that clean up.
async fn stop(mut session: Session, mut messages: impl Stream<Item = Result<ProcessIo, CallError>> + Unpin) {
    let terminate = async {
        if session.signal(Signals::TERMINATE).await.is_ok() {
            while let Some(Ok(_)) = messages.next().await {}
        }
    };
    let _ = timeout(STOP_TIMEOUT, terminate).await;
    drop(messages);
    let _ = timeout(STOP_TIMEOUT, session.wait()).await;
}

fn output_too_long() -> Failure {
    Failure::failed(format!("the `output` exceeds {OUTPUT_BYTES_MAX} bytes"))
}
