//! The order of steps: conditions, outputs, the completion of a backup, and cleaning up after a failure.

use std::collections::BTreeMap;
use std::time::SystemTime;

use proffer_packages::backup::Manifest;
use proffer_packages::steps::{Operation, Step};
use proffer_units::format_bytes;

use super::command::{CommandRun, Sources};
use super::context::{Context, Interruptions, StepFailure, unless_interrupted};
use super::lifecycle::Lifecycle;
use crate::commands::exec::Signals;
use crate::commands::package::backups::Draft;
use crate::exit::Failure;
use crate::times::{format_milliseconds, unix_milliseconds};

pub(super) struct Runner<'a> {
    context: &'a Context<'a>,
    sources: Option<Sources<'a>>,
    lifecycle: Lifecycle<'a>,
    outputs: BTreeMap<String, String>,
    interruptions: Interruptions,
}

impl<'a> Runner<'a> {
    /// From now on, a signal stops only the current step.
    pub(super) fn new(context: &'a Context<'a>, sources: Option<Sources<'a>>) -> Result<Self, Failure> {
        Ok(Self {
            context,
            sources,
            lifecycle: Lifecycle::new(context),
            outputs: BTreeMap::new(),
            interruptions: Interruptions {
                signals: Signals::new()?,
                lock_loss: context.lock_loss.clone(),
            },
        })
    }

    /// Runs the steps, and completes or discards the draft. `manifest` gets files only if the backup is complete. Reports
    /// each failure, and returns the exit code of the first.
    pub(super) async fn run(
        &mut self,
        steps: &[Step],
        mut draft: Option<Draft<'_>>,
        manifest: &mut Manifest,
    ) -> Result<(), u8> {
        let saves = |step: &Step| step.operation.command().is_some_and(|command| command.save.is_some());
        let (last_save, mut result) = (steps.iter().rposition(saves), Ok(()));
        for (position, step) in steps.iter().enumerate() {
            if result.is_err() && !step.always {
                continue;
            }
            let mut outcome = self.step(step, draft.as_mut()).await;
            if outcome.is_ok()
                && last_save == Some(position)
                && let Some(saved) = draft.as_ref().filter(|draft| !draft.files().is_empty())
            {
                outcome = self.commit(saved, manifest).await.map_err(Into::into);
            }
            if let Err(StepFailure { code, message }) = outcome {
                let (action, number, count) = (&manifest.action, position + 1, steps.len());
                eprintln!("proffer: `{action}` failed at step {number} of {count}: {message}");
                result = result.and(Err(code));
            }
        }
        if let Some(draft) = draft.filter(|_| manifest.files.is_empty()) {
            eprintln!("no backup was written");
            if let Err(failure) = self.unless_interrupted(draft.discard()).await {
                eprintln!("warning: {failure}");
            }
        }
        result
    }

    pub(super) async fn unless_interrupted(
        &mut self,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let result = unless_interrupted(&mut self.interruptions, work).await;
        result.map_err(|failure| Failure::failed(failure.message))
    }

    async fn step(&mut self, step: &Step, draft: Option<&mut Draft<'_>>) -> Result<(), StepFailure> {
        let (outputs, interruptions, lifecycle) = (&self.outputs, &mut self.interruptions, &mut self.lifecycle);
        let output = step.operation.command().and_then(|command| command.output.clone());
        let is_empty = |name: &String| outputs.get(name).is_none_or(String::is_empty);
        if step.when.as_ref().is_some_and(is_empty) {
            if let Some(name) = output {
                self.outputs.entry(name).or_default();
            }
            return Ok(());
        }
        match &step.operation {
            Operation::Command(command) => {
                let run = CommandRun {
                    context: self.context,
                    command,
                    outputs,
                    sources: self.sources.as_ref(),
                    interruptions,
                };
                let text = run.run(draft).await?;
                self.outputs.extend(output.map(|name| (name, text)));
                Ok(())
            }
            Operation::Set(options) => {
                let options = options
                    .iter()
                    .map(|(key, value)| (key.clone(), value.resolve(outputs).to_owned()));
                unless_interrupted(interruptions, lifecycle.set(options.collect())).await
            }
            Operation::Restart(subject) => unless_interrupted(interruptions, lifecycle.restart(subject, outputs)).await,
            Operation::Kill(subject) => unless_interrupted(interruptions, lifecycle.kill(subject, outputs)).await,
            Operation::Wait(subject) => unless_interrupted(interruptions, lifecycle.wait(subject, outputs)).await,
        }
    }

    async fn commit(&self, draft: &Draft<'_>, manifest: &mut Manifest) -> Result<(), Failure> {
        let complete = Manifest {
            finished: format_milliseconds(unix_milliseconds(SystemTime::now())),
            outputs: self.outputs.clone(),
            files: draft.files().to_vec(),
            ..manifest.clone()
        };
        draft.commit(&complete).await?;
        let bytes = format_bytes(complete.files.iter().map(|file| file.bytes).sum());
        eprintln!("the backup {} is complete, with {bytes}", complete.id);
        *manifest = complete;
        Ok(())
    }
}
