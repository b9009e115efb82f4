//! Commands that the scheduler runs in the containers of instances: `after_ready` steps, and the *gate*, a command that
//! must succeed in an instance before the instance stops. Only a service with the field `members` (a replicated system)
//! has a gate.
//!
//! Requests and replies may be lost, so an attempt is sent again under the same id until it has a reply. A failed
//! attempt is retried with exponential backoff.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use proffer_proto::lifecycle::{EXECUTOR_ID, Request};
use proffer_sdk::Context;

use super::{Message, Services};
use crate::placeholders::fill;
use crate::plan::{Input, Launch, Millis, Service, millis};
use crate::spec::AfterReadyStep;

/// The interval at which an unanswered request is sent again.
const RESEND_INTERVAL: Millis = 2_000;

/// The time beyond a command's timeout for which the scheduler waits for the reply.
const REPLY_TIMEOUT: Millis = 15_000;

const BACKOFF_INITIAL: Millis = 1_000;
const GATE_BACKOFF_MAX: Millis = 4_000;
const STEP_BACKOFF_MAX: Millis = 60_000;

/// The size limit of the output that is kept of a failed attempt.
const OUTPUT_BYTES_MAX: usize = 1024;

/// The start of a line with which a failed gate rejects an update. The rest is the reason, and needs no `read`.
const REJECTION_PREFIX: &str = "proffer-reject: ";

/// The commands that have not succeeded yet, by service.
#[derive(Debug, Default)]
pub(super) struct TaskCommands {
    pub(super) gates: BTreeMap<String, Command<u64>>,
    pub(super) steps: BTreeMap<String, Command<AfterReadyStep>>,
}

/// The attempts to run one command. `key` identifies the command: it is either the `after_ready` step or the serial
/// number of the gate.
#[derive(Debug)]
pub(super) struct Command<T> {
    key: T,
    attempt: Option<Attempt>,
    retry_at: Millis,
    backoff_max: Millis,
    pub(super) failures: u32,
    pub(super) last_failure: Option<Failure>,
}

#[derive(Debug)]
struct Attempt {
    id: String,
    task_id: String,
    agent_id: String,
    line: String,
    timeout_ms: Millis,
    send_at: Millis,
    deadline: Millis,
}

/// The result of a failed attempt.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: String,
    /// The end of the output. It may contain secrets, so it is never logged.
    pub(super) output: String,
}

impl<T: PartialEq> Command<T> {
    /// Returns the previous command if it has this key, or else a new one.
    fn resume(previous: Option<Self>, key: T, backoff_max: Millis) -> Self {
        let same = previous.filter(|previous| previous.key == key);
        same.unwrap_or(Self {
            key,
            attempt: None,
            retry_at: 0,
            backoff_max,
            failures: 0,
            last_failure: None,
        })
    }

    fn is_due(&self, now: Millis) -> bool {
        self.attempt.is_none() && self.retry_at <= now
    }

    fn awaits(&self, task_id: &str, id: &str) -> bool {
        let attempt = self.attempt.as_ref();
        attempt.is_some_and(|attempt| attempt.task_id == task_id && attempt.id == id)
    }

    fn fail(&mut self, now: Millis, error: String, output: &str) {
        let backoff = BACKOFF_INITIAL << self.failures.min(16);
        self.retry_at = now + backoff.min(self.backoff_max);
        self.failures = self.failures.saturating_add(1);
        self.attempt = None;
        let start = (output.len().saturating_sub(OUTPUT_BYTES_MAX)..).find(|at| output.is_char_boundary(*at));
        let output = output[start.unwrap_or_default()..].trim().to_owned();
        self.last_failure = Some(Failure { error, output });
    }

    /// Sends the current attempt if that is due. Returns true if the attempt has failed for lack of a reply.
    fn poll(&mut self, context: &mut Context<Message>, now: Millis, service: &Service) -> bool {
        let Some(attempt) = &mut self.attempt else { return false };
        let mut tasks = service.slots.values().filter_map(|slot| slot.task.as_ref());
        let error = match () {
            () if !tasks.any(|task| task.task_id == attempt.task_id) => "its task terminated",
            () if attempt.deadline <= now => "its agent did not reply",
            () => {
                if attempt.send_at <= now {
                    attempt.send_at = now + RESEND_INTERVAL;
                    let request = Request::Run {
                        task_id: attempt.task_id.clone(),
                        id: attempt.id.clone(),
                        command: attempt.line.clone(),
                        timeout_ms: attempt.timeout_ms,
                    };
                    context.message(attempt.agent_id.as_str().into(), EXECUTOR_ID.into(), request.encode());
                }
                return false;
            }
        };
        self.fail(now, error.to_owned(), "");
        true
    }
}

impl Services {
    /// Starts, repeats and times out the commands that are needed now. Returns true if an attempt has failed.
    pub(super) fn run_commands(&mut self, context: &mut Context<Message>) -> bool {
        if !self.registered || !context.is_connected() {
            return false;
        }
        let now = self.clock.now();
        let mut previous = std::mem::take(&mut self.commands);
        let (mut commands, mut has_failed) = (TaskCommands::default(), false);
        for service in self.plan.active() {
            let id = &service.spec.id;
            if let Some((gate, members)) = service.gate().zip(service.spec.members.as_ref()) {
                let mut command = Command::resume(previous.gates.remove(id), gate.serial, GATE_BACKOFF_MAX);
                let launch = service.slots.get(&gate.index).and_then(|slot| slot.task.as_ref());
                if let Some((launch, template)) = launch.zip(members.gate.as_ref()).filter(|_| command.is_due(now)) {
                    let attempt = format!("gate/{}", uuid::Uuid::new_v4().simple());
                    let line = format!("export STOP_CAUSE={}; {template}", serde_json::json!(gate.cause));
                    command.attempt = self.attempt(service, launch, attempt, &line, members.gate_timeout_seconds);
                }
                has_failed |= command.poll(context, now, service);
                commands.gates.insert(id.clone(), command);
            }
            if let Some(step) = self.next_step(service) {
                let mut command = Command::resume(previous.steps.remove(id), step.clone(), STEP_BACKOFF_MAX);
                if let Some(launch) = self.step_target(service).filter(|_| command.is_due(now)) {
                    let attempt = step_attempt_id(step, command.failures);
                    command.attempt = self.attempt(service, launch, attempt, &step.command, step.timeout_seconds);
                }
                has_failed |= command.poll(context, now, service);
                commands.steps.insert(id.clone(), command);
            }
        }
        self.commands = commands;
        has_failed
    }

    fn attempt(&self, service: &Service, launch: &Launch, id: String, template: &str, seconds: f64) -> Option<Attempt> {
        let (now, timeout_ms) = (self.clock.now(), millis(seconds));
        let values = self.shared_values(service, &[launch]);
        Some(Attempt {
            id,
            task_id: launch.task_id.clone(),
            agent_id: launch.agent_id()?.to_owned(),
            line: values.with_context(launch, |context| fill(template, context)),
            timeout_ms,
            send_at: now,
            deadline: now + timeout_ms + REPLY_TIMEOUT,
        })
    }

    /// The first `after_ready` step that has not succeeded.
    pub(super) fn next_step<'a>(&self, service: &'a Service) -> Option<&'a AfterReadyStep> {
        let mut steps = service.spec.after_ready.iter();
        steps.find(|step| {
            let stored = self.versions.get(&service.spec.id);
            stored.is_some_and(|stored| !stored.after_ready_done.contains(&step.name))
        })
    }

    /// The task in which `after_ready` steps run, once it is ready with the current version. That is the primary, or else
    /// the first one when all are ready.
    pub(super) fn step_target<'a>(&self, service: &'a Service) -> Option<&'a Launch> {
        if !service.spec.reports_primary() {
            return service.first_when_all_ready()?.task.as_ref();
        }
        let primary = self.primary_of(service).filter(|index| service.is_available(*index))?;
        service.slots[&primary]
            .task
            .as_ref()
            .filter(|task| task.version == service.instance_version)
    }

    /// Handles the result of an attempt.
    pub(super) async fn on_command_result(
        &mut self,
        context: &mut Context<Message>,
        task_id: &str,
        id: &str,
        result: Result<(), Failure>,
    ) {
        let now = self.clock.now();
        let service = task_id.split('.').next().unwrap_or_default().to_owned();
        let gate = self.commands.gates.get_mut(&service);
        let step = self.commands.steps.get_mut(&service);
        let gate = gate.filter(|command| command.awaits(task_id, id));
        match (gate, step.filter(|command| command.awaits(task_id, id)), result) {
            (Some(gate), _, Ok(())) => {
                let serial = gate.key;
                self.step(context, Input::GatePassed { service, serial });
            }
            (Some(gate), _, Err(Failure { error, output })) => {
                tracing::debug!(task_id, error, "gate failed");
                gate.fail(now, error, &output);
                let kept = gate.last_failure.as_ref().map_or("", |failure| &failure.output);
                if let Some(reason) = kept.lines().find_map(|line| line.strip_prefix(REJECTION_PREFIX)) {
                    let rejection = Input::GateRejected {
                        service,
                        serial: gate.key,
                        reason: reason.to_owned(),
                    };
                    self.step(context, rejection);
                }
            }
            (_, Some(step), Ok(())) => {
                let name = step.key.name.clone();
                self.store_step(service, name).await;
            }
            (_, Some(step), Err(Failure { error, output })) => {
                let name = &step.key.name;
                tracing::warn!(task_id, step = name, error, "after_ready step failed; retrying");
                if step.failures == 0 {
                    context.report("step-failed", &service, &format!("after_ready step {name}: {error}"));
                }
                step.fail(now, error, &output);
            }
            (None, None, _) => return,
        }
        self.run_commands(context);
        self.update_address_waits(context);
        self.publish_and_arm_timer(context);
    }

    /// Records that a step has succeeded. If the write fails, the attempt is sent again and gets the same reply.
    async fn store_step(&mut self, service: String, name: String) {
        let Some(stored) = self.versions.get(&service) else {
            return;
        };
        let updated = stored.with_step_done(&name);
        match self.store.save_service(&updated).await {
            Ok(()) => {
                tracing::info!(service, step = name, "after_ready step succeeded");
                self.versions.insert(service, updated);
            }
            Err(error) if error.is_fenced() => {}
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(
                    service,
                    error,
                    "failed to store that an after_ready step succeeded; retrying"
                );
            }
        }
    }
}

/// The id of an attempt of a step. The next scheduler derives the same ids, so that after a failover the agent reports
/// the result of an attempt instead of running it again.
fn step_attempt_id(step: &AfterReadyStep, failures: u32) -> String {
    let mut hasher = DefaultHasher::new();
    (&step.name, &step.command, millis(step.timeout_seconds)).hash(&mut hasher);
    format!("after-ready/{:x}/{failures}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_back_off_and_keep_the_end_of_the_output() {
        let mut command = Command::resume(None, 1, STEP_BACKOFF_MAX);
        let delays = [(); 70].map(|()| {
            command.fail(0, "exited with code 1".to_owned(), &format!("{}end", "é".repeat(2_000)));
            command.retry_at
        });
        assert_eq!((&delays[..3], delays[69]), (&[1_000, 2_000, 4_000][..], 60_000));
        let output = &command.last_failure.as_ref().unwrap().output;
        assert!(output.len() <= OUTPUT_BYTES_MAX && output.ends_with("éend"));
        assert_eq!(Command::resume(Some(command), 2, STEP_BACKOFF_MAX).failures, 0);
    }
}
