//! The worker pool's scheduler: feeds events from the SDK's driver to the `Pool` state machine, and runs its effects.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::v1::{FrameworkId, InverseOffer, OfferId, Task, TaskId, TaskState, TaskStatus};
use proffer_sdk::{Context, Offers, Scheduler};
use proffer_units::unix_time;
use tokio::sync::oneshot;

use crate::config::Config;
use crate::held_offers::HeldOffers;
use crate::pool::{Effect, Input, Millis, Pool, WorkerTask};
use crate::request::Request;
use crate::stdio::Output;
use crate::{monitor, recovery};

#[derive(Debug)]
pub(crate) enum Message {
    Input(Input),
    /// A batch of the client's requests. The next one is read once the sender is dropped.
    Requests(Vec<Request>, oneshot::Sender<()>),
    /// The framework's tasks, listed after this process took the framework over from an earlier pool process.
    Tasks(Vec<Task>),
}

impl From<Input> for Message {
    fn from(input: Input) -> Self {
        Self::Input(input)
    }
}

pub(crate) struct PoolScheduler {
    /// Shared, so that the pool's state survives when a failing driver drops this scheduler.
    pub(crate) pool: Arc<Mutex<Pool>>,
    pub(crate) output: Output,
    pub(crate) config: Config,
    pub(crate) held: HeldOffers,
    /// Held while a batch of requests waits for the pool to become ready.
    pub(crate) in_flight: Option<oneshot::Sender<()>>,
}

impl PoolScheduler {
    fn step(&mut self, context: &mut Context<Message>, input: Input) {
        let now = unix_time::now().as_millis() as Millis;
        let effects = self.pool.lock().step(now, input);
        for effect in effects {
            match effect {
                Effect::Emit(event) => self.output.send(&event),
                Effect::Launch(placement, task) => {
                    self.held.remove(&placement.offer_ids);
                    context.launch(placement, *task);
                }
                Effect::Kill(task_id) => context.kill(&task_id),
                Effect::UpdateDemand(demand) => context.set_demand(demand),
                Effect::AcceptInverseOffer(id) => context.accept_inverse_offers(vec![id]),
                Effect::DeclineInverseOffer(id, retry) => {
                    context.decline_inverse_offers(vec![id], Duration::from_millis(retry))
                }
                Effect::Detach => context.stop(),
                Effect::Teardown => context.teardown(),
            }
        }
        self.held.release(context, self.pool.lock().has_waiting());
        if self.pool.lock().is_ready() {
            self.in_flight = None;
        }
    }

    /// Adopts the listed tasks that are running, and kills all others.
    fn adopt_running_tasks(&mut self, context: &mut Context<Message>, listed: &[Task]) {
        let is_running = |task: &&Task| {
            let known = context.tasks().get(&task.task_id);
            known.is_some_and(|known| known.state == TaskState::TaskRunning)
        };
        let adopted_tasks: Vec<WorkerTask> = listed
            .iter()
            .filter(is_running)
            .filter_map(WorkerTask::recover)
            .collect();
        let adopted_ids: Vec<TaskId> = adopted_tasks.iter().map(WorkerTask::id).collect();
        let known = context.tasks().iter().map(|known| known.task_id.clone());
        for task_id in known.filter(|id| !adopted_ids.contains(id)).collect::<Vec<_>>() {
            context.kill(&task_id);
        }
        let framework_id = context.framework_id().cloned().unwrap_or_default();
        tokio::spawn(monitor::poll(
            self.config.operator(),
            framework_id.clone(),
            self.pool.clone(),
            context.sender(),
        ));
        let framework_id = framework_id.value;
        self.step(
            context,
            Input::Ready {
                framework_id,
                adopted_tasks,
            },
        );
    }
}

impl Scheduler for PoolScheduler {
    type Message = Message;

    async fn registered(&mut self, context: &mut Context<Message>, _: &FrameworkId) {
        if context.is_reconciled() {
            self.adopt_running_tasks(context, &[]);
        }
    }

    async fn reconciled(&mut self, context: &mut Context<Message>) {
        let framework_id = context.framework_id().cloned().unwrap_or_default();
        let (operator, sender) = (self.config.operator(), context.sender());
        tokio::spawn(async move {
            // Fails only if the pool has stopped.
            let _ = sender.send(Message::Tasks(recovery::tasks(operator, framework_id).await));
        });
    }

    async fn disconnected(&mut self, _: &mut Context<Message>) {
        self.held = HeldOffers::default();
    }

    async fn offers(&mut self, context: &mut Context<Message>, mut offers: Offers) {
        let has_revocable = self.held.take_revocable(&mut offers);
        let all = offers.iter().chain(self.held.iter()).cloned().collect();
        self.step(context, Input::Offers(all));
        if has_revocable && self.pool.lock().has_waiting() {
            context.revive_roles(vec![context.role().to_owned()]);
        }
    }

    async fn rescinded(&mut self, _: &mut Context<Message>, offer_id: OfferId) {
        self.held.remove(&[offer_id]);
    }

    async fn inverse_offers(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        for offer in offers {
            self.step(context, Input::InverseOffer(Box::new(offer)));
        }
    }

    async fn update(&mut self, context: &mut Context<Message>, status: TaskStatus) {
        self.step(context, Input::Update(Box::new(status)));
    }

    fn has_abandoned(&self, task_id: &TaskId) -> bool {
        self.pool.lock().has_abandoned(task_id)
    }

    async fn message(&mut self, context: &mut Context<Message>, message: Message) {
        match message {
            Message::Input(input) => self.step(context, input),
            Message::Requests(requests, in_flight) => {
                self.in_flight = Some(in_flight);
                self.step(context, Input::Requests(requests));
            }
            Message::Tasks(tasks) => self.adopt_running_tasks(context, &tasks),
        }
    }

    async fn tick(&mut self, context: &mut Context<Message>) {
        self.step(context, Input::Tick);
    }
}
