//! The event handlers of the batch scheduler. Each handler changes the queue of runs, commits the change to the
//! masters' replicated state, and then acts on it. Status updates and offers that arrive together share one commit.

mod admission;
mod avoidance;
mod cluster;
mod demand;
mod files;
mod launch_progress;
mod launching;
mod lost_results;
mod owners;
mod preflight;
mod queries;
mod repetition;
mod requests;
mod results;
mod results_quota;
mod service_values;
mod task;
mod unavailable_inputs;
mod wait_reasons;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proffer_proto::internal::results::not_started;
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{FrameworkId, TaskId, TaskState, TaskStatus};
use proffer_sdk::fenced_store::{FencedStore, StoreError};
use proffer_sdk::restore::Restore;
use proffer_sdk::{Context, Driver, KnownTask, Offers, Options, Roles, Scheduler};
use proffer_units::unix_time;

use crate::Millis;
use crate::cause::{self, Cause, Outcome, StartProblem};
use crate::queue::{Queue, RunKey, STORED_JOBS};
use crate::store;
use crate::uploads::Uploads;
use crate::web_ui::WebUi;
use avoidance::Avoidance;
use cluster::ClusterView;
use files::UploadTransfers;
pub(crate) use preflight::Preflight;
pub(crate) use repetition::{Change, Repeatable};
pub(crate) use requests::Retry;

/// A call from the HTTP API.
pub(crate) type Request = proffer_sdk::internal::Call<Jobs>;

/// The resolution of retry delays and schedules.
const TICK: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Jobs {
    queue: Queue,
    store: FencedStore,
    roles: Roles,
    cluster: ClusterView,
    avoidance: Avoidance,
    declared: demand::DeclaredSteps,
    upload_transfers: UploadTransfers,
    results: results::Results,
    disk_limits: results_quota::DiskLimits,
    owner_checks: owners::OwnerChecks,
    service_values: service_values::ServiceValues,
    launch_progress: launch_progress::LaunchProgress,
    web_ui: WebUi,
    /// Why the last commit failed. Nothing is launched until one succeeds.
    store_error: Option<String>,
    /// True while the scheduler is subscribed. `/health` reads it, and so does not wait for the event loop.
    is_connected: Arc<AtomicBool>,
}

fn now() -> Millis {
    unix_time::milliseconds(unix_time::now())
}

impl Jobs {
    /// Creates the driver of a scheduler with a loaded queue.
    pub(crate) fn driver(
        queue: Queue,
        store: FencedStore,
        uploads: Arc<Uploads>,
        mut roles: Roles,
        mut options: Options,
        is_connected: Arc<AtomicBool>,
    ) -> Driver<Self> {
        let attempts = queue.attempts().into_iter();
        let known = attempts.map(|(task_id, agent_id)| KnownTask::new(task_id.into(), Some(agent_id.into())));
        options.framework = roles.reset(queue.roles()).into();
        options.suppressed_roles.clone_from(&options.framework.roles);
        // Each attempt to run a task is stored before it is launched, so offers need not wait for the reconciliation.
        let options = options.known_tasks(known).reconcile_timeout(Duration::ZERO);
        let options = options.tick(TICK).batch_updates();
        let cluster = ClusterView::new(options.masters.clone());
        uploads.set_in_use(queue.uploads());
        let jobs = Self {
            queue,
            store: store.clone(),
            roles,
            cluster,
            avoidance: Avoidance::default(),
            declared: demand::DeclaredSteps::new(),
            service_values: service_values::ServiceValues::new(options.masters.clone()),
            launch_progress: launch_progress::LaunchProgress::default(),
            web_ui: WebUi::default(),
            upload_transfers: UploadTransfers::new(uploads),
            results: results::Results::default(),
            disk_limits: results_quota::DiskLimits::default(),
            owner_checks: owners::OwnerChecks::default(),
            store_error: None,
            is_connected,
        };
        Driver::new(jobs, options).with_restores(store)
    }

    /// Stores the changes of the queue.
    async fn commit(&mut self) -> Result<(), StoreError> {
        self.web_ui.is_stale |= !self.queue.dirty.is_empty();
        let result = store::commit(&self.store, &mut self.queue).await;
        match &result {
            Err(StoreError::Replaced) => {}
            Err(error) if self.store_error.is_none() => {
                let error = store::describe(error);
                tracing::error!(%error, "failed to store the job queue; no task is launched until it is stored")
            }
            _ => {}
        }
        self.store_error = result.as_ref().err().map(store::describe);
        result
    }

    /// Commits, and then kills the tasks that the queue wants stopped. Returns the runs that have changed since the last
    /// call, or `None` if another scheduler has taken over.
    async fn apply_changes(&mut self, context: &mut Context<Request>) -> Option<BTreeSet<RunKey>> {
        if let Err(StoreError::Replaced) = self.commit().await {
            return None;
        }
        for task_id in self.queue.take_kills() {
            context.kill(&task_id.into());
        }
        if context.is_connected() {
            self.update_full_roles().await;
        }
        Some(std::mem::take(&mut self.queue.changed))
    }

    /// Applies the changes of the queue, and declares all waiting tasks.
    async fn sync(&mut self, context: &mut Context<Request>) {
        if self.apply_changes(context).await.is_some() {
            self.update_unavailable_inputs().await;
            self.declare_demand(context);
        }
    }

    /// Subscribes to the roles that jobs use, as far as the scheduler's credential permits.
    async fn update_roles(&mut self, context: &mut Context<Request>) {
        self.roles.sync(context, self.roles_in_use()).await;
    }

    fn roles_in_use(&self) -> BTreeSet<String> {
        self.queue.roles().into_iter().map(str::to_owned).collect()
    }

    /// Records what an update of an active attempt shows about its agent.
    async fn observe_agent(&mut self, status: &TaskStatus, outcome: Option<Outcome>) {
        let task_id = &status.task_id.value;
        // A task that is being stopped, or has lost its peers, fails through no fault of its agent.
        let Some((step_id, agent_id)) = self.queue.undisturbed_attempt(task_id) else {
            return;
        };
        let history = &mut self.avoidance.history;
        match outcome {
            None if status.state() == TaskState::TaskRunning => history.record_running(&step_id, &agent_id),
            Some(Ok(())) => history.record_success(&step_id, &agent_id),
            Some(Err(cause)) if cause.may_be_agent_fault() || cause::is_refusal(status) => {
                history.record_failure(now().unsigned_abs(), &step_id, &agent_id);
                let hostname = self.cluster.hostname(&agent_id).await;
                self.queue.count_agent_failure(task_id, cause, hostname);
            }
            _ => {}
        }
    }

    /// Records that an attempt has started, or why it has not. A failed delivery is added to the agent's message.
    fn observe_start(&mut self, status: &mut TaskStatus, outcome: Option<Outcome>) {
        let task_id = &status.task_id.value;
        if status.state() == TaskState::TaskRunning {
            self.queue.report_started(task_id);
        } else if cause::is_refusal(status) {
            self.queue
                .report_start_problem(task_id, StartProblem::Refused, status.message());
        } else if outcome == Some(Err(Cause::LaunchFailed)) {
            if let Some(error) = self.upload_transfers.errors.remove(task_id) {
                status.message = Some(format!("{}; {error}", status.message()));
            }
            let problem = not_started(status).map_or(StartProblem::Unknown, |_| StartProblem::Aborted);
            self.queue.report_start_problem(task_id, problem, status.message());
        }
    }

    async fn subscribed(&mut self, context: &mut Context<Request>) {
        self.is_connected.store(true, Ordering::Relaxed);
        // Once the SDK manages the demand, it keeps new roles suppressed until theirs is declared.
        self.declare_demand(context);
        self.update_roles(context).await;
        self.sync(context).await;
    }
}

impl Scheduler for Jobs {
    type Message = Request;

    async fn registered(&mut self, context: &mut Context<Request>, _: &FrameworkId) {
        self.subscribed(context).await;
    }

    async fn reregistered(&mut self, context: &mut Context<Request>) {
        self.subscribed(context).await;
    }

    async fn disconnected(&mut self, context: &mut Context<Request>) {
        self.is_connected.store(false, Ordering::Relaxed);
        self.roles.disconnected(context, &self.roles_in_use());
        // As at the start, offers must not precede the demand: later steps would take what the first one waits for.
        context.suppress();
    }

    async fn offers(&mut self, context: &mut Context<Request>, offers: Offers) {
        if self.store_error.is_none() {
            self.launch(context, &offers).await;
        }
    }

    async fn update(&mut self, context: &mut Context<Request>, mut status: TaskStatus) {
        self.launch_progress.record(&status);
        let task_id = status.task_id.clone();
        if !self.queue.is_active(&task_id.value) {
            return;
        }
        if status.state() == TaskState::TaskStarting {
            self.deliver_files(context, &status).await;
        }
        self.observe_results(context.publisher(), &mut status);
        let outcome = cause::outcome(&status);
        let is_lost_kill = |restore: &mut Restore| restore.was_being_killed(&task_id);
        if outcome == Some(Err(Cause::Killed)) && context.restore().is_some_and(is_lost_kill) {
            self.queue.requeue_killed(now(), &task_id.value);
        }
        self.observe_start(&mut status, outcome);
        self.observe_agent(&status, outcome).await;
        let Some(outcome) = outcome else { return };
        if outcome == Err(Cause::Unknown) {
            let (state, reason) = (status.state().as_str_name(), status.reason().as_str_name());
            tracing::warn!(
                task_id = task_id.value,
                state,
                reason,
                "a task attempt was lost; its outcome is unknown"
            );
        }
        if let Some(manifest) = crate::outputs::manifest(&status).filter(|_| outcome.is_ok()) {
            self.queue.record_manifest(&task_id.value, manifest);
        }
        if let Some(example) = self.queue.finish(now(), &task_id.value, outcome, status.message())
            && example.cause.has_output()
        {
            example.output = self.cluster.last_output(context.framework_id(), &status).await;
        }
    }

    fn has_abandoned(&self, task_id: &TaskId) -> bool {
        !self.queue.is_active(&task_id.value) && !self.queue.is_spared(&task_id.value)
    }

    async fn restored(&mut self, context: &mut Context<Request>, restore: &mut Restore) {
        let reports = self.queue.adopt_reported(now(), restore);
        for status in reports.results {
            self.update(context, status).await;
        }
        for status in reports.lost_kills {
            self.queue.requeue_killed(now(), &status.task_id.value);
            self.update(context, status).await;
        }
        self.queue.adopt_retries(now(), reports.retries);
        self.queue.update_holds(restore);
        // The next tick repeats a commit that fails.
        let _ = self.commit().await;
    }

    async fn flush(&mut self, context: &mut Context<Request>) {
        if let Some(changed) = self.apply_changes(context).await {
            self.update_demand(context, &changed);
        }
    }

    async fn message(&mut self, context: &mut Context<Request>, request: Request) {
        request.run(self, context).await;
    }

    async fn tick(&mut self, context: &mut Context<Request>) {
        // A write while disconnected could reach masters that were restored from a backup, before the repair.
        if context.is_connected() {
            self.check_owners(context).await;
            if self.queue.tick(now()) {
                // Its pauses would last until the clock catches up.
                self.avoidance = Avoidance::default();
            }
            for (team, refusal) in std::mem::take(self.queue.refusals.get_mut()) {
                context.publisher().report_share(&team, STORED_JOBS, &refusal);
            }
            self.avoidance.prune(now(), &self.queue);
            if self.avoidance.history.next_expiry(now().unsigned_abs()).is_some() {
                // An agent is avoided only as long as others can take its place.
                self.cluster.refresh_agents().await;
            }
            self.check_uploads(context);
            self.update_roles(context).await;
            self.sync(context).await;
            self.renew_results(context);
            self.report_full_roles(context.publisher());
            self.web_ui.publish(now(), &self.queue, context.publisher());
        }
    }

    async fn rejected(&mut self, _: &mut Context<Request>, call: &Call, _: &str) {
        self.roles.rejected(call);
    }
}
