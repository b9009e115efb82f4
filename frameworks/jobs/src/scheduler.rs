//! The event handlers of the batch scheduler. Each handler changes the queue of runs, commits the change to the
//! masters' replicated state, and then acts on it. Status updates and offers that arrive together share one commit.

mod cluster;
mod demand;
mod files;
mod launching;
mod requests;
mod task;

use std::sync::Arc;
use std::time::Duration;

use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::v1::{FrameworkId, TaskState, TaskStatus};
use proffer_sdk::{Context, Driver, KnownTask, Offers, Options, Roles, Scheduler};
use proffer_units::unix_time;

use crate::Millis;
use crate::cause::{self, Cause};
use crate::queue::Queue;
use crate::request::Request;
use crate::store::{CommitError, Store};
use crate::uploads::Uploads;
use crate::web_ui::WebUi;
use cluster::ClusterView;
use demand::Demand;
use files::UploadTransfers;

/// The resolution of retry delays and schedules.
const TICK: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Jobs {
    queue: Queue,
    store: Store,
    roles: Roles,
    cluster: ClusterView,
    demand: Demand,
    upload_transfers: UploadTransfers,
    web_ui: WebUi,
    /// Why the last commit failed. Nothing is launched until one succeeds.
    store_error: Option<String>,
}

fn now() -> Millis {
    unix_time::milliseconds(unix_time::now())
}

impl Jobs {
    /// Creates the driver of a scheduler with a loaded queue.
    pub(crate) fn driver(
        queue: Queue,
        store: Store,
        uploads: Arc<Uploads>,
        mut roles: Roles,
        mut options: Options,
    ) -> Driver<Self> {
        let attempts = queue.attempts().into_iter();
        let known = attempts.map(|(task_id, agent_id)| KnownTask::new(task_id.into(), Some(agent_id.into())));
        options.framework = roles.reset(queue.roles()).into();
        // Each attempt to run a task is stored before it is launched, so offers need not wait for the reconciliation.
        let options = options.known_tasks(known).reconcile_timeout(Duration::ZERO);
        let options = options.tick(TICK).batch_updates();
        let cluster = ClusterView::new(options.masters.clone());
        uploads.set_in_use(queue.uploads());
        let jobs = Self {
            queue,
            store,
            roles,
            cluster,
            demand: Demand::default(),
            web_ui: WebUi::default(),
            upload_transfers: UploadTransfers::new(uploads),
            store_error: None,
        };
        Driver::new(jobs, options)
    }

    /// Stores the changes of the queue. Steps down if another scheduler has taken over.
    async fn commit(&mut self, context: &mut Context<Request>) -> Result<(), CommitError> {
        self.web_ui.is_stale |= !self.queue.dirty.is_empty();
        let result = self.store.commit(&mut self.queue).await;
        match &result {
            Err(CommitError::Replaced) => context.step_down(),
            Err(error) if self.store_error.is_none() => {
                tracing::error!(%error, "failed to store the job queue; no task is launched until it is stored")
            }
            _ => {}
        }
        self.store_error = result.as_ref().err().map(CommitError::to_string);
        result
    }

    /// Commits, then kills the tasks that the queue wants stopped, and requests offers for the waiting tasks.
    async fn sync(&mut self, context: &mut Context<Request>) {
        if let Err(CommitError::Replaced) = self.commit(context).await {
            return;
        }
        for task_id in self.queue.take_kills() {
            context.kill(&task_id.into());
        }
        self.request_offers(context);
    }

    /// Subscribes to the roles that jobs use, as far as the scheduler's credential permits.
    async fn update_roles(&mut self, context: &mut Context<Request>) {
        let in_use = self.queue.roles().into_iter().map(str::to_owned).collect();
        if let Some(framework) = self.roles.update(context, in_use).await {
            context.update_framework(framework);
            self.demand = Demand::default();
        }
    }

    async fn subscribed(&mut self, context: &mut Context<Request>) {
        self.demand = Demand::default();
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
        if let Err(error) = self.store.repair().await {
            tracing::error!(
                %error,
                "failed to check for and repair state that the masters lost in a restore from backup"
            );
        }
        self.subscribed(context).await;
    }

    async fn disconnected(&mut self, context: &mut Context<Request>) {
        context.update_framework(self.roles.reset(self.queue.roles()));
    }

    async fn offers(&mut self, context: &mut Context<Request>, offers: Offers) {
        if self.store_error.is_none() {
            self.launch(context, &offers).await;
        }
    }

    async fn update(&mut self, context: &mut Context<Request>, status: TaskStatus) {
        let task_id = status.task_id.clone();
        let is_active = self.queue.is_active(&task_id.value);
        // An unreachable attempt is given up, so it must not continue when its agent returns.
        let is_abandoned = !is_active || status.state() == TaskState::TaskUnreachable;
        if is_abandoned && !proffer_sdk::is_over(status.state()) && status.state() != TaskState::TaskKilling {
            context.kill(&task_id);
        }
        if !is_active {
            return;
        }
        if status.state() == TaskState::TaskStarting {
            self.deliver_upload(context, &status).await;
        }
        let status = self.cluster.original_status(context.framework_id(), status).await;
        let Some(outcome) = cause::outcome(&status) else { return };
        if outcome == Err(Cause::Unknown) {
            let (state, reason) = (status.state().as_str_name(), status.reason().as_str_name());
            tracing::warn!(
                task_id = task_id.value,
                state,
                reason,
                "a task attempt was lost; its outcome is unknown"
            );
        }
        if let Some(example) = self.queue.finish(now(), &task_id.value, outcome, status.message())
            && example.cause.has_output()
        {
            example.output = self.cluster.last_output(context.framework_id(), &status).await;
        }
    }

    async fn flush(&mut self, context: &mut Context<Request>) {
        self.sync(context).await;
    }

    async fn message(&mut self, context: &mut Context<Request>, request: Request) {
        let response = self.handle(context, &request.caller, request.action).await;
        // The client may have disconnected.
        let _ = request.reply.send(response);
    }

    async fn tick(&mut self, context: &mut Context<Request>) {
        // A write while disconnected could reach masters that were restored from a backup, before the repair.
        if context.is_connected() {
            self.queue.tick(now());
            self.check_uploads(context);
            self.update_roles(context).await;
            self.sync(context).await;
            self.web_ui.publish(now(), &self.queue, context.publisher());
        }
    }

    async fn rejected(&mut self, _: &mut Context<Request>, call: &Call, _: &str) {
        if call.r#type() == call::Type::UpdateFramework {
            self.roles.update_refused();
        }
    }
}
