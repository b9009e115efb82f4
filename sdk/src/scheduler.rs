//! The [`Scheduler`] trait and the types passed to its handlers.

mod attempts;

use std::collections::{BTreeSet, HashSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proffer_proto::permissions::framework_roles;
use proffer_proto::v1::scheduler::{Call, OfferConstraints, call, event};
use proffer_proto::v1::{
    AgentId, ExecutorId, Filters, FrameworkId, FrameworkInfo, InverseOffer, KillPolicy, Offer, OfferId, OperationId,
    OperationStatus, Request, TaskId, TaskStatus, offer,
};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::attempts::{Attempts, EndedAttempt, HandlerResult};
use crate::calls::build;
use crate::demand_tracker::{Demand, DemandTracker, Subscription};
use crate::framework::enable_gpus;
use crate::gang::Gang;
use crate::masters::Masters;
use crate::messages::Sender;
use crate::offers::{Launch, Placement, filters};
use crate::operations::OperationTable;
use crate::pod::Pod;
use crate::publisher::Publisher;
use crate::restore::Restore;
use crate::task::Task;
use crate::tasks::{KnownTask, TaskTable};

/// The handlers of a framework's scheduler. [`crate::run`] calls them sequentially.
///
/// Calls made on the [`Context`] are sent in order after the handler returns. A status update is acknowledged at the
/// same point. A running handler blocks all others, so do slow work elsewhere, and send the result to
/// [`Scheduler::message`] with [`Context::sender`].
///
/// ```
/// use proffer_sdk::proto::v1::{FrameworkId, TaskStatus};
/// use proffer_sdk::{Context, Offers, Scheduler, Task, offers::Matcher};
///
/// struct Once { launched: bool }
///
/// impl Scheduler for Once {
///     type Message = ();
///
///     async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
///         let task = Task::command("once", "echo done").cpus(0.1).mem(32.0);
///         if !self.launched && let Some(place) = Matcher::new(&offers).place(task.shape()) {
///             context.launch(place, task);
///             self.launched = true;
///         }
///     }
///
///     async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
///         if proffer_sdk::Outcome::of(&status).is_some() {
///             context.teardown();
///         }
///     }
/// }
/// ```
#[allow(unused_variables)]
pub trait Scheduler: Send {
    /// The type of the messages that the scheduler sends to itself, or `()` if there are none.
    type Message: Send + 'static;

    /// Called after this process's first subscription. Store the id durably, or use [`Options::keep_id`].
    fn registered(
        &mut self,
        context: &mut Context<Self::Message>,
        framework_id: &FrameworkId,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called after each later subscription, possibly to a different master. All earlier offers are invalid.
    fn reregistered(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called after a failover, once the scheduler has received the state of all its framework's tasks. It is not
    /// called for a new framework. See [`Context::is_reconciled`].
    fn reconciled(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called after each event, message and tick while the scheduler is subscribed, once their handlers have returned.
    /// State the [demand](Context::set_demand) here, and check whether the work is done, so that no handler can forget it.
    fn after_event(&mut self, context: &mut Context<Self::Message>) {}

    /// Called with resource offers. Dropping `offers` declines those that were neither used nor removed with
    /// [`Offers::take`]. After a failover, offers are held back until reconciliation completes. See
    /// [`Options::reconcile_timeout`].
    fn offers(&mut self, context: &mut Context<Self::Message>, offers: Offers) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when an unused offer is rescinded.
    fn rescinded(
        &mut self,
        context: &mut Context<Self::Message>,
        offer_id: OfferId,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the master asks for resources back, because they will become unavailable.
    fn inverse_offers(
        &mut self,
        context: &mut Context<Self::Message>,
        offers: Vec<InverseOffer>,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when a task's state changes. Duplicates are filtered out, and the update is acknowledged after the
    /// handler returns.
    fn update(&mut self, context: &mut Context<Self::Message>, status: TaskStatus) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called with the result of an [attempt](crate::attempts). Its key has no current attempt any longer.
    ///
    /// Store the result here. After an error, the driver keeps the attempt and calls this again a second later. If the
    /// process dies first, the next one gets the call. So the handler must be idempotent.
    fn attempt_ended(
        &mut self,
        context: &mut Context<Self::Message>,
        ended: &EndedAttempt,
    ) -> impl Future<Output = HandlerResult> + Send {
        async { Ok(()) }
    }

    /// Asked after each [`update`](Self::update) of a task that may still run. If it returns true, the driver kills the
    /// task, also when its agent returns. It serves schedulers that store their launches themselves.
    fn has_abandoned(&self, task_id: &TaskId) -> bool {
        false
    }

    /// Called after the driver has repaired the [store](crate::Driver::with_store), because the masters were restored
    /// from a backup. Earlier versions of its keys cannot be compared with the present ones.
    fn store_repaired(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called if the masters were restored from a backup before this process became active, and the driver runs
    /// [`with_restores`](crate::Driver::with_restores). Compare the stored state with [`Restore::tasks`] here.
    ///
    /// The first call precedes all other handlers. It is repeated when an agent returns, after a decision, and every
    /// second while workloads are held, so it must be idempotent. After a change, [`update`](Self::update) gets the
    /// status of each active task again.
    fn restored(
        &mut self,
        context: &mut Context<Self::Message>,
        restore: &mut Restore,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called after a batch of updates and before they are acknowledged, if [`Options::batch_updates`] is set. A
    /// scheduler can store all their results here in one write.
    fn flush(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called with the outcome of an operation that has an id, or with its reconciled state. Duplicates are filtered
    /// out, and the update is acknowledged after the handler returns.
    fn operation(
        &mut self,
        context: &mut Context<Self::Message>,
        status: OperationStatus,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called with data sent by an executor.
    fn executor_message(
        &mut self,
        context: &mut Context<Self::Message>,
        message: event::Message,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when an agent is lost or an executor terminates.
    fn failure(
        &mut self,
        context: &mut Context<Self::Message>,
        failure: event::Failure,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called with a message sent through a [`Sender`].
    fn message(
        &mut self,
        context: &mut Context<Self::Message>,
        message: Self::Message,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called at the interval set by [`Options::tick`].
    fn tick(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the master rejects a call. For a rejected ACCEPT, each of its tasks also gets a `TASK_DROPPED`
    /// update, and its offers are declined unless this handler uses them again.
    fn rejected(
        &mut self,
        context: &mut Context<Self::Message>,
        call: &Call,
        reason: &str,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the master ends the subscription permanently. [`crate::run`] then returns.
    fn error(&mut self, context: &mut Context<Self::Message>, message: &str) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the subscription breaks. The driver finds the leader and resubscribes automatically.
    fn disconnected(&mut self, context: &mut Context<Self::Message>) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Options for [`crate::run`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The masters of the cluster.
    pub masters: Masters,
    /// The framework's info. If it has an id, this process takes over from an earlier one.
    pub framework: FrameworkInfo,
    /// The non-terminal tasks launched by an earlier process.
    pub known_tasks: Vec<KnownTask>,
    /// The roles that start with offers suppressed.
    pub suppressed_roles: Vec<String>,
    /// Restricts which agents are offered, per role.
    pub offer_constraints: Option<OfferConstraints>,
    /// How long the resources of unused offers are withheld.
    pub decline_filter: Duration,
    /// How often [`Scheduler::tick`] is called.
    pub tick: Option<Duration>,
    /// The minimum and maximum delay between retries of an explicit reconciliation.
    pub reconcile_backoff: (Duration, Duration),
    /// The interval between implicit reconciliations.
    pub reconcile_interval: Duration,
    /// The timeout for reconciliation after a failover: offers are held back for at most this long. Zero disables this.
    pub reconcile_patience: Duration,
    /// The state namespace in which the framework id is stored.
    pub id_kept_as: Option<String>,
    /// The interval at which a KILL is resent until the task terminates.
    pub kill_interval: Duration,
    /// Whether updates are acknowledged after [`Scheduler::flush`] instead of after [`Scheduler::update`].
    pub batch_updates: bool,
}

impl Options {
    /// Creates the default options.
    ///
    /// ```
    /// use proffer_sdk::{Framework, Masters, Options};
    ///
    /// let masters: Masters = "127.0.0.1:5050".parse().unwrap();
    /// let options = Options::new(masters, Framework::new("sleeper").role("batch"));
    /// assert_eq!(options.decline_filter.as_secs(), 5);
    /// ```
    pub fn new(masters: Masters, framework: impl Into<FrameworkInfo>) -> Self {
        Options {
            masters,
            framework: framework.into(),
            known_tasks: Vec::new(),
            suppressed_roles: Vec::new(),
            offer_constraints: None,
            decline_filter: Duration::from_secs(5),
            tick: None,
            reconcile_backoff: (Duration::from_secs(1), Duration::from_secs(60)),
            reconcile_interval: Duration::from_secs(15 * 60),
            reconcile_patience: Duration::from_secs(10),
            id_kept_as: None,
            kill_interval: Duration::from_secs(15),
            batch_updates: false,
        }
    }

    /// Sets the framework id, to take over from an earlier process.
    pub fn framework_id(mut self, id: Option<FrameworkId>) -> Self {
        self.framework.id = id;
        self
    }

    /// Stores the framework id in this namespace of the framework [`State`](crate::State). The next process with the
    /// same options then takes over, on any host. If the framework was removed in the meantime, it registers a new one.
    ///
    /// Use a different name for each framework, and run one process at a time. For several processes, see
    /// [`leadership`](crate::leadership).
    pub fn keep_id(mut self, name: impl Into<String>) -> Self {
        self.id_kept_as = Some(name.into());
        self
    }

    /// Sets how long to hold offers back while waiting for reconciliation. A scheduler that stores its tasks itself can
    /// set this to zero.
    pub fn reconcile_timeout(mut self, timeout: Duration) -> Self {
        self.reconcile_patience = timeout;
        self
    }

    /// Adds tasks that an earlier process launched.
    pub fn known_tasks(mut self, tasks: impl IntoIterator<Item = KnownTask>) -> Self {
        self.known_tasks.extend(tasks);
        self
    }

    /// Restricts offers to agents that satisfy the constraints. See [`crate::offer_constraints`].
    pub fn offer_constraints(mut self, constraints: OfferConstraints) -> Self {
        self.offer_constraints = Some(constraints);
        self
    }

    /// Sets the interval for [`Scheduler::tick`].
    pub fn tick(mut self, interval: Duration) -> Self {
        self.tick = Some(interval);
        self
    }

    /// Delivers all updates that have already arrived, then all offers in one call, then calls [`Scheduler::flush`],
    /// and only then acknowledges the updates. They are not acknowledged if the scheduler steps down. After a slow
    /// batch, the next one collects events for up to 40 ms.
    pub fn batch_updates(mut self) -> Self {
        self.batch_updates = true;
        self
    }

    /// Sets how long the resources of unused offers are withheld.
    pub fn decline_filter(mut self, duration: Duration) -> Self {
        self.decline_filter = duration;
        self
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitMode {
    Stop,
    Teardown,
    /// Another process has taken over.
    StepDown,
}

/// Stops a run from another Tokio task, like [`Context::stop`] and [`Context::teardown`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Stopper {
    exit_requests: mpsc::UnboundedSender<ExitMode>,
}

impl Stopper {
    pub(crate) fn new(exit_requests: mpsc::UnboundedSender<ExitMode>) -> Self {
        Stopper { exit_requests }
    }

    /// Stops the run after the queued calls are sent. Tasks keep running until the failover timeout, and another
    /// process can take over.
    pub fn stop(&self) {
        self.end(ExitMode::Stop);
    }

    /// Removes the framework, kills all its tasks, and stops the run.
    pub fn teardown(&self) {
        self.end(ExitMode::Teardown);
    }

    fn end(&self, exit_mode: ExitMode) {
        // Fails only if the run has already ended.
        let _ = self.exit_requests.send(exit_mode);
    }
}

/// A handler's access to the driver. Calls are queued, and sent after the handler returns.
#[derive(Debug)]
pub struct Context<M> {
    pub(crate) framework_id: Option<FrameworkId>,
    pub(crate) framework: FrameworkInfo,
    pub(crate) connected: bool,
    pub(crate) reconciled: bool,
    pub(crate) tasks: TaskTable,
    pub(crate) attempts: Option<Attempts>,
    pub(crate) restore: Option<Restore>,
    pub(crate) operations: OperationTable,
    pub(crate) suppressed: BTreeSet<String>,
    pub(crate) constraints: Option<OfferConstraints>,
    pub(crate) demand: DemandTracker,
    pub(crate) launches: Vec<(Placement, Launch)>,
    pub(crate) outbox: Outbox,
    pub(crate) exit_mode: Option<ExitMode>,
    publisher: Publisher,
    sender: Sender<M>,
}

impl<M> Context<M> {
    pub(crate) fn new(options: &Options, outbox: Outbox, sender: Sender<M>) -> Self {
        let mut tasks = TaskTable::default();
        for known in &options.known_tasks {
            tasks.insert(known.clone());
        }
        let mut demand = DemandTracker::default();
        demand.has_own_constraints = options.offer_constraints.is_some();
        Context {
            demand,
            framework_id: options.framework.id.clone(),
            framework: options.framework.clone(),
            connected: false,
            reconciled: false,
            tasks,
            attempts: None,
            restore: None,
            operations: OperationTable::default(),
            suppressed: options.suppressed_roles.iter().cloned().collect(),
            constraints: options.offer_constraints.clone(),
            launches: Vec::new(),
            outbox,
            exit_mode: None,
            publisher: Publisher::default(),
            sender,
        }
    }

    /// Returns the framework id, once it is known.
    pub fn framework_id(&self) -> Option<&FrameworkId> {
        self.framework_id.as_ref()
    }

    /// Returns the role of a framework that has only one: the first of its roles, or `*`.
    pub fn role(&self) -> &str {
        framework_roles(&self.framework).next().unwrap_or("*")
    }

    /// Returns true if the framework is currently subscribed.
    pub fn is_connected(&self) -> bool {
        self.connected
    }

    /// Returns true once the scheduler has received the state of all its framework's tasks.
    ///
    /// For a new framework this is true from the first subscription. After a failover the tasks arrive as status
    /// updates, which are complete once every agent has reregistered. Offers are held back until then, for at most
    /// [`Options::reconcile_timeout`].
    pub fn is_reconciled(&self) -> bool {
        self.reconciled
    }

    /// Returns the restore of the masters that [`Scheduler::restored`] compares, outside that handler. It is kept for
    /// a week, and for as long as workloads are held.
    pub fn restore(&mut self) -> Option<&mut Restore> {
        self.restore.as_mut()
    }

    /// Returns the non-terminal tasks.
    pub fn tasks(&self) -> &TaskTable {
        &self.tasks
    }

    /// Returns a sender that delivers to [`Scheduler::message`] from other Tokio tasks.
    pub fn sender(&self) -> Sender<M> {
        self.sender.clone()
    }

    /// States the tasks that the scheduler still wants to launch, not counting those that it has launched. Call it
    /// whenever that changes. Repeating an unchanged demand sends nothing.
    ///
    /// From then on the driver declares the demand, derives offer constraints from it, and revives and suppresses each
    /// role, also after launches, role changes and resubscriptions. The framework gets the capability `GPU_RESOURCES`.
    /// Do not also call [`request`](Self::request) or [`suppress`](Self::suppress).
    ///
    /// The master holds resources for a declared task that does not fit, so that smaller tasks cannot starve it.
    pub fn set_demand(&mut self, demand: Demand) {
        self.demand.set(demand);
    }

    /// Like [`Self::set_demand`], at a cost that does not grow with the number of workloads: those of earlier calls stay
    /// declared, unless `withdrawn` has their role and name. Not released.
    #[doc(hidden)]
    pub fn amend_demand(&mut self, demand: Demand, withdrawn: Vec<(String, String)>) {
        self.demand.amend(demand, withdrawn);
    }

    /// Changes the counts of stated requests, by id, without sending the others again. `counts` must include every
    /// request for which a task was launched since the last change. Not released.
    #[doc(hidden)]
    pub fn set_demand_counts(&mut self, counts: impl IntoIterator<Item = (String, u32)>) {
        self.demand.set_counts(counts.into_iter().collect());
    }

    /// Has declined resources offered again to all roles with [demand](Self::set_demand), after the current handler. Call
    /// it if they have become useful although the demand has not grown.
    pub fn offer_again(&mut self) {
        self.demand.offer_again();
    }

    /// Returns true if the master reads [`RequestOptions`](crate::RequestOptions) and makes dedicated offers. Masters
    /// before 0.1.3 make only ordinary offers.
    pub fn has_dedicated_offers(&self) -> bool {
        self.demand.reads_options()
    }

    /// Queues the calls that make the master agree with the stated demand.
    pub(crate) fn sync_demand(&mut self) {
        let now = Instant::now();
        if !self.connected || !self.demand.is_due(now) {
            return;
        }
        let subscription = Subscription {
            roles: framework_roles(&self.framework).map(str::to_owned).collect(),
            suppressed: &self.suppressed,
            constraints: self.constraints.as_ref(),
        };
        let changes = self.demand.changes(now, &subscription);
        if !changes.suppress.is_empty() {
            self.suppress_roles(changes.suppress);
        }
        if enable_gpus(&mut self.framework) || changes.constraints.is_some() {
            self.constraints = changes.constraints.unwrap_or(self.constraints.take());
            self.send_framework_update();
        }
        for requests in changes.workloads.into_iter().chain(changes.requests) {
            self.request(requests);
        }
        if !changes.revive.is_empty() {
            self.revive_roles(changes.revive);
        }
    }

    /// Launches a task on a placement from a [`Matcher`](crate::offers::Matcher), and returns its id.
    ///
    /// A handler's launches on the same agent are combined into one ACCEPT, because an offer can only be used once.
    pub fn launch(&mut self, placement: Placement, task: impl Into<Task>) -> TaskId {
        let info = task.into().at(&placement);
        let task_id = info.task_id.clone();
        self.outbox.mark_used(&placement.offer_ids);
        self.launches.push((placement, Launch::Task(Box::new(info))));
        task_id
    }

    /// Launches a [`Pod`] on a placement of its shape. It is combined with the handler's other launches on that agent.
    pub fn launch_pod(&mut self, placement: Placement, pod: Pod) {
        let operations = pod.at(&placement);
        self.outbox.mark_used(&placement.offer_ids);
        self.launches.push((placement, Launch::Pod(operations)));
    }

    /// Accepts offers from a single agent and applies the operations in order. Unused resources are declined with the
    /// filters.
    pub fn accept(&mut self, offer_ids: Vec<OfferId>, operations: Vec<offer::Operation>, filters: Option<Filters>) {
        self.queue(build::accept(offer_ids, operations, filters));
    }

    /// Launches a [`Gang`](crate::Gang) on the given offers and on any free resources. The offers may come from any
    /// agents but must belong to one role, and the list may be empty. Unused resources are declined.
    ///
    /// A waiting gang is cancelled when the subscription ends. Each member then gets `TASK_DROPPED`, and the scheduler
    /// can launch the gang again.
    pub fn launch_gang(&mut self, offer_ids: Vec<OfferId>, gang: Gang) {
        self.queue(build::launch_gang(offer_ids, gang.build(), None));
    }

    /// Queues any other call, and fills in the framework id.
    pub fn submit(&mut self, call: Call) {
        self.queue(call);
    }

    /// Declines offers that were taken from [`Offers`].
    pub fn decline(&mut self, offer_ids: Vec<OfferId>, filters: Option<Filters>) {
        self.queue(build::decline(offer_ids, filters));
    }

    /// Accepts inverse offers, which tells the operator that their agents are ready for maintenance.
    pub fn accept_inverse_offers(&mut self, ids: Vec<OfferId>) {
        self.queue(build::accept_inverse_offers(ids));
    }

    /// Declines inverse offers. The master repeats them after `retry_delay`.
    pub fn decline_inverse_offers(&mut self, ids: Vec<OfferId>, retry_delay: Duration) {
        self.queue(build::decline_inverse_offers(ids, Some(filters(retry_delay))));
    }

    /// Clears all filters and resumes offers for all roles. This persists across resubscriptions.
    pub fn revive(&mut self) {
        self.suppressed.clear();
        self.queue(build::revive(Vec::new()));
    }

    /// Stops offers for all roles. This persists across resubscriptions.
    pub fn suppress(&mut self) {
        self.suppressed = self.framework.roles.iter().cloned().collect();
        self.queue(build::suppress(Vec::new()));
    }

    /// Clears the filters and resumes offers for the given roles.
    pub fn revive_roles(&mut self, roles: Vec<String>) {
        for role in &roles {
            self.suppressed.remove(role);
        }
        self.queue(build::revive(roles));
    }

    /// Stops offers for the given roles.
    pub fn suppress_roles(&mut self, roles: Vec<String>) {
        self.suppressed.extend(roles.iter().cloned());
        self.queue(build::suppress(roles));
    }

    /// Kills a task. The call is retried, also across resubscriptions, until the task terminates.
    pub fn kill(&mut self, task_id: &TaskId) {
        self.kill_with(task_id, None);
    }

    /// Like [`kill`](Self::kill), with a policy that overrides the task's grace period.
    pub fn kill_with(&mut self, task_id: &TaskId, policy: Option<KillPolicy>) {
        let agent_id = self.tasks.get(task_id).and_then(|known| known.agent_id.clone());
        self.queue(build::kill(task_id.clone(), agent_id, policy));
    }

    /// Requests the latest state of the given tasks, or of all tasks if the list is empty.
    pub fn reconcile(&mut self, task_ids: &[TaskId]) {
        let tasks = task_ids
            .iter()
            .map(|task_id| {
                let known = self.tasks.get(task_id);
                (task_id.clone(), known.and_then(|known| known.agent_id.clone()))
            })
            .collect();
        self.queue(build::reconcile(tasks));
    }

    /// Requests the state of operations started by an earlier process, or of all operations if the list is empty. This
    /// process's own operations are reconciled automatically after each subscription.
    pub fn reconcile_operations(&mut self, operations: Vec<(OperationId, Option<AgentId>)>) {
        self.queue(build::reconcile_operations(operations));
    }

    /// Stops tracking a task that will get no more updates.
    pub fn forget(&mut self, task_id: &TaskId) {
        self.tasks.remove(task_id);
    }

    /// Sends data to an executor, at most once.
    pub fn message(&mut self, agent_id: AgentId, executor_id: ExecutorId, data: Vec<u8>) {
        self.queue(build::message(agent_id, executor_id, data));
    }

    /// Stops a custom executor, and kills its tasks. An idle executor otherwise stays and keeps its resources, and its
    /// id cannot be launched with another `ExecutorInfo`. [`Scheduler::failure`] reports when it has terminated.
    pub fn shut_down_executor(&mut self, agent_id: AgentId, executor_id: ExecutorId) {
        self.queue(Call {
            shutdown: Some(call::Shutdown { executor_id, agent_id }),
            ..build::call(call::Type::Shutdown)
        });
    }

    /// Updates the framework's info.
    pub fn update_framework(&mut self, framework: impl Into<FrameworkInfo>) {
        let previous = std::mem::replace(&mut self.framework, framework.into());
        if self.demand.is_stated() {
            // A new role gets no offers until its demand is declared.
            let added = self.framework.roles.iter();
            let added = added.filter(|role| !previous.roles.contains(role));
            self.suppressed.extend(added.cloned());
        }
        self.framework.id = self.framework_id.clone();
        // The masters reject suppression or constraints for a role that the framework does not have.
        let roles = &self.framework.roles;
        self.suppressed.retain(|role| roles.contains(role));
        if let Some(constraints) = &mut self.constraints {
            constraints.role_constraints.retain(|role, _| roles.contains(role));
        }
        self.demand.framework_updated();
        self.send_framework_update();
    }

    /// Replaces the offer constraints. See [`crate::offer_constraints`].
    pub fn constrain(&mut self, constraints: Option<OfferConstraints>) {
        self.demand.has_own_constraints = constraints.is_some();
        self.constraints = constraints;
        self.send_framework_update();
    }

    fn send_framework_update(&mut self) {
        let suppressed = self.suppressed.iter().cloned().collect();
        let update = build::update_framework(self.framework.clone(), suppressed, self.constraints.clone());
        self.queue(update);
    }

    /// Sends one [REQUEST](crate::Calls::request), which lasts until the subscription ends. Prefer
    /// [`set_demand`](Self::set_demand).
    pub fn request(&mut self, requests: Vec<Request>) {
        self.queue(build::request(requests));
    }

    /// Records an event for `proffer events`. `kind` is a word such as `deployed`, `subject` names the affected
    /// workload, and `message` gives the reason. This is meant for rare events: the master accepts one per second, with
    /// bursts of up to 100.
    pub fn report(&mut self, kind: &str, subject: &str, message: &str) {
        self.queue(build::report(kind, subject, message));
    }

    /// Returns the handle that publishes the scheduler's workloads, for the web UI and `proffer status`.
    pub fn publisher(&self) -> &Publisher {
        &self.publisher
    }

    /// Stops the run after the queued calls are sent. Tasks keep running until the failover timeout, and another
    /// process can take over.
    pub fn stop(&mut self) {
        self.end(ExitMode::Stop);
    }

    /// Removes the framework, kills all its tasks, and stops the run.
    pub fn teardown(&mut self) {
        self.end(ExitMode::Teardown);
    }

    /// Stops the run because a [`Fence`](crate::leadership::Fence) shows that another process has taken over. The
    /// current update is not acknowledged, so that process receives it too.
    /// [`crate::run`] returns an error for which [`RunError::is_replaced`](crate::RunError::is_replaced) is true.
    pub fn step_down(&mut self) {
        self.end(ExitMode::StepDown);
    }

    pub(crate) fn end(&mut self, exit_mode: ExitMode) {
        match exit_mode {
            ExitMode::Stop => {
                self.exit_mode.get_or_insert(exit_mode);
            }
            ExitMode::Teardown | ExitMode::StepDown => self.exit_mode = Some(exit_mode),
        }
    }

    fn queue(&mut self, call: Call) {
        let used = call.accept.iter().map(|accept| &accept.offer_ids);
        let declined = call.decline.iter().map(|decline| &decline.offer_ids);
        used.chain(declined).for_each(|ids| self.outbox.mark_used(ids));
        self.tasks.observe_call(&call);
        self.operations.observe_call(&call);
        self.outbox.push(call);
    }
}

/// Queues calls for the driver and tracks the unused offers. Shared with every [`Offers`].
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    calls: mpsc::UnboundedSender<Call>,
    unused: Arc<Mutex<HashSet<String>>>,
}

impl Outbox {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<Call>) {
        let (calls, queue) = mpsc::unbounded_channel();
        let unused = Arc::default();
        (Outbox { calls, unused }, queue)
    }

    pub(crate) fn push(&self, call: Call) {
        // Fails only if the run has already ended.
        let _ = self.calls.send(call);
    }

    fn unused(&self) -> MutexGuard<'_, HashSet<String>> {
        self.unused.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub(crate) fn mark_used(&self, offer_ids: &[OfferId]) {
        let mut unused = self.unused();
        for offer_id in offer_ids {
            unused.remove(&offer_id.value);
        }
    }

    pub(crate) fn forget_offers(&self) {
        self.unused().clear();
    }
}

/// A batch of offers, which dereferences to a slice. Dropping it declines the offers that were neither used nor taken.
///
/// To hold offers for later, keep the whole value or [`take`](Self::take) single offers.
#[derive(Debug)]
pub struct Offers {
    offers: Vec<Offer>,
    filter: Duration,
    outbox: Outbox,
}

impl Offers {
    pub(crate) fn new(offers: Vec<Offer>, filter: Duration, outbox: Outbox) -> Self {
        let mut unused = outbox.unused();
        unused.extend(offers.iter().map(|offer| offer.id.value.clone()));
        drop(unused);
        Offers { offers, filter, outbox }
    }

    /// Removes an offer from the batch. The scheduler must then use or decline it.
    pub fn take(&mut self, offer_id: &OfferId) -> Option<Offer> {
        let position = self.offers.iter().position(|offer| offer.id == *offer_id)?;
        self.outbox.mark_used(std::slice::from_ref(offer_id));
        Some(self.offers.remove(position))
    }

    /// Removes all offers from the batch. The scheduler must then use or decline them.
    pub fn take_all(mut self) -> Vec<Offer> {
        let offers = std::mem::take(&mut self.offers);
        let ids: Vec<_> = offers.iter().map(|offer| offer.id.clone()).collect();
        self.outbox.mark_used(&ids);
        offers
    }

    /// Sets how long unused resources are withheld, overriding [`Options::decline_filter`].
    pub fn refuse_for(&mut self, duration: Duration) {
        self.filter = duration;
    }
}

impl Deref for Offers {
    type Target = [Offer];

    fn deref(&self) -> &[Offer] {
        &self.offers
    }
}

impl<'a> IntoIterator for &'a Offers {
    type Item = &'a Offer;
    type IntoIter = std::slice::Iter<'a, Offer>;

    fn into_iter(self) -> Self::IntoIter {
        self.offers.iter()
    }
}

impl Drop for Offers {
    fn drop(&mut self) {
        let mut unused = self.outbox.unused();
        let ids: Vec<_> = self
            .offers
            .drain(..)
            .map(|offer| offer.id)
            .filter(|id| unused.remove(&id.value))
            .collect();
        drop(unused);
        if !ids.is_empty() {
            self.outbox.push(build::decline(ids, Some(filters(self.filter))));
        }
    }
}

/// Returns true if a call should be kept for the next subscription. The others are either resent by the driver or no
/// longer valid.
pub(crate) fn outlives_subscription(call: &Call) -> bool {
    matches!(
        call.r#type(),
        call::Type::Teardown
            | call::Type::Shutdown
            | call::Type::Message
            | call::Type::AcknowledgeOperationStatus
            | call::Type::Report
    )
}
