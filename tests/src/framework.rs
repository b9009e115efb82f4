//! A manually driven framework: the test sees every event and makes every call.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, bail};
use proffer_proto::resources::Resources;
use proffer_proto::v1::scheduler::{Event, event};
use proffer_proto::v1::{
    AgentId, Filters, FrameworkId, FrameworkInfo, InverseOffer, KillPolicy, Offer, OfferId, OperationStatus, TaskId,
    TaskInfo, TaskState, TaskStatus, offer::Operation,
};
use proffer_sdk::offers::{Matcher, Placement, launch};
use proffer_sdk::{Calls, Events, Masters, Task, connect};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// A subscribed framework.
#[derive(Debug)]
pub struct TestFramework {
    masters: Masters,
    info: FrameworkInfo,
    events: Events,
    calls: Calls,
    offers: VecDeque<Offer>,
    rescinded: Vec<OfferId>,
    inverse_offers: Vec<InverseOffer>,
    updates: Vec<TaskStatus>,
    operations: Vec<OperationStatus>,
    messages: Vec<Vec<u8>>,
    errors: Vec<String>,
    acknowledge: bool,
    /// Queue for acknowledgements that are sent in the background.
    lane: Option<mpsc::UnboundedSender<(AgentId, TaskId, Vec<u8>)>>,
}

impl TestFramework {
    /// Subscribes. With an id in `info`, it fails over from an earlier scheduler.
    pub async fn subscribe(masters: Masters, mut info: FrameworkInfo) -> anyhow::Result<Self> {
        let connected = tokio::time::timeout(crate::DEADLINE, connect(&masters, info.clone())).await;
        let (events, calls) = connected.context("no subscription in time")??;
        info.id = Some(calls.framework_id().clone());
        Ok(TestFramework {
            masters,
            info,
            events,
            calls,
            offers: VecDeque::new(),
            rescinded: Vec::new(),
            inverse_offers: Vec::new(),
            updates: Vec::new(),
            operations: Vec::new(),
            messages: Vec::new(),
            errors: Vec::new(),
            acknowledge: true,
            lane: None,
        })
    }

    /// Resubscribes with the same id and no other state, as a new scheduler process would.
    pub async fn fail_over(self) -> anyhow::Result<Self> {
        Self::subscribe(self.masters, self.info).await
    }

    pub fn id(&self) -> &FrameworkId {
        self.calls.framework_id()
    }

    pub fn info(&self) -> &FrameworkInfo {
        &self.info
    }

    /// The data of the MESSAGE events so far.
    pub fn messages(&self) -> &[Vec<u8>] {
        &self.messages
    }

    pub fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Turns the automatic acknowledgement of status updates on or off.
    pub fn set_acknowledge(&mut self, acknowledge: bool) {
        self.acknowledge = acknowledge;
    }

    /// Sends acknowledgements in order from a background task, as the SDK driver does, so that they never delay events.
    pub fn acknowledge_in_background(&mut self) {
        let (lane, mut queue) = mpsc::unbounded_channel();
        let calls = self.calls.clone();
        tokio::spawn(async move {
            while let Some((agent, task, uuid)) = queue.recv().await {
                if let Err(error) = calls.acknowledge(agent, task, uuid).await {
                    eprintln!("an acknowledgement failed: {error}");
                    return;
                }
            }
        });
        self.lane = Some(lane);
    }

    /// All status updates so far, including retries.
    pub fn updates(&self) -> &[TaskStatus] {
        &self.updates
    }

    /// The offers rescinded so far.
    pub fn rescinded(&self) -> &[OfferId] {
        &self.rescinded
    }

    /// Every inverse offer so far.
    pub fn inverse_offers(&self) -> &[InverseOffer] {
        &self.inverse_offers
    }

    /// The next offer that has not been rescinded.
    pub async fn next_offer(&mut self) -> anyhow::Result<Offer> {
        self.until("an offer", |framework| framework.offers.pop_front()).await
    }

    /// Takes an outstanding offer that satisfies `fits`.
    pub fn take_offer(&mut self, fits: impl Fn(&Offer) -> bool) -> Option<Offer> {
        let index = self.offers.iter().position(fits)?;
        self.offers.remove(index)
    }

    /// Waits for an offer with these amounts and a port. Smaller offers are declined with a long filter.
    pub async fn next_offer_of(&mut self, cpus: f64, mem_mib: f64) -> anyhow::Result<Offer> {
        loop {
            let offer = self.next_offer().await?;
            let resources = Resources::from_wire(&offer.resources)?;
            let enough = resources.cpus().as_f64() >= cpus && resources.mem().as_f64() >= mem_mib;
            if enough && !resources.ports().is_empty() {
                return Ok(offer);
            }
            self.decline(offer, 3600.0).await?;
        }
    }

    /// Launches one task on an offer, and declines the rest of it.
    pub async fn launch(&mut self, offer: Offer, task: Task) -> anyhow::Result<TaskInfo> {
        let placement = place(&offer, &task)?;
        let info = task.at(&placement);
        self.launch_infos(&offer, vec![info.clone()]).await?;
        Ok(info)
    }

    /// Launches tasks without client-side validation.
    pub async fn launch_infos(&mut self, offer: &Offer, infos: Vec<TaskInfo>) -> anyhow::Result<()> {
        let filters = Filters {
            refuse_seconds: Some(0.0),
        };
        self.calls
            .accept(vec![offer.id.clone()], vec![launch(infos)], Some(filters))
            .await?;
        Ok(())
    }

    /// Applies operations to an offer, and declines the rest of it.
    pub async fn accept(&mut self, offer: &Offer, operations: Vec<Operation>) -> anyhow::Result<()> {
        let filters = Filters {
            refuse_seconds: Some(0.0),
        };
        let offers = vec![offer.id.clone()];
        Ok(self.calls.accept(offers, operations, Some(filters)).await?)
    }

    /// Waits for the next unseen status update of an operation.
    pub async fn wait_for_operation(&mut self, id: &str) -> anyhow::Result<OperationStatus> {
        let about = |status: &OperationStatus| status.operation_id.as_ref().is_some_and(|own| own.value == id);
        self.until(&format!("a status of {id}"), |framework| {
            let index = framework.operations.iter().position(about)?;
            Some(framework.operations.remove(index))
        })
        .await
    }

    /// Declines an offer with a filter of this duration.
    pub async fn decline(&mut self, offer: Offer, refuse_seconds: f64) -> anyhow::Result<()> {
        let filters = Filters {
            refuse_seconds: Some(refuse_seconds),
        };
        Ok(self.calls.decline(vec![offer.id], Some(filters)).await?)
    }

    pub async fn kill(&mut self, task: &TaskInfo, policy: Option<KillPolicy>) -> anyhow::Result<()> {
        Ok(self
            .calls
            .kill(task.task_id.clone(), Some(task.agent_id.clone()), policy)
            .await?)
    }

    /// Waits for a status update with this state. Fails if the task terminates in another state.
    pub async fn wait_for(&mut self, task: &TaskInfo, state: TaskState) -> anyhow::Result<TaskStatus> {
        let id = task.task_id.clone();
        let found = self
            .until(&format!("{} of {id}", state.as_str_name()), |framework| {
                let mut of_task = framework.updates.iter().filter(|status| status.task_id == id);
                let wanted = of_task.clone().find(|status| status.state() == state);
                wanted
                    .or_else(|| of_task.find(|status| proffer_sdk::is_terminal(status.state())))
                    .cloned()
            })
            .await?;
        if found.state() != state {
            bail!(
                "task {id} is {:?} instead of {state:?}: {}",
                found.state(),
                found.message()
            );
        }
        Ok(found)
    }

    /// Waits for a reconciliation update, which has no uuid.
    pub async fn wait_for_reconciliation(&mut self, id: &TaskId) -> anyhow::Result<TaskStatus> {
        let seen = self.updates.len();
        self.until("a reconciliation update", |framework| {
            framework.updates[seen..]
                .iter()
                .find(|s| s.task_id == *id && s.uuid.is_none())
                .cloned()
        })
        .await
    }

    /// Waits until the offer is rescinded.
    pub async fn wait_for_rescind(&mut self, offer: &OfferId) -> anyhow::Result<()> {
        self.until("a rescind", |framework| {
            framework.rescinded.contains(offer).then_some(())
        })
        .await
    }

    /// Waits for an ERROR event.
    pub async fn wait_for_error(&mut self) -> anyhow::Result<String> {
        self.until("an error", |framework| framework.errors.pop()).await
    }

    /// Handles events for this duration.
    pub async fn listen_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + duration;
        while let Ok(event) = timeout_at(deadline, self.events.next()).await {
            self.handle(event?).await?;
        }
        Ok(())
    }

    /// Handles events until `find` returns a value.
    pub async fn until<T>(&mut self, what: &str, mut find: impl FnMut(&mut Self) -> Option<T>) -> anyhow::Result<T> {
        let deadline = Instant::now() + crate::DEADLINE;
        loop {
            if let Some(found) = find(self) {
                return Ok(found);
            }
            let Ok(event) = timeout_at(deadline, self.events.next()).await else {
                bail!("{what} did not come; the updates so far: {}", self.history());
            };
            self.handle(event.with_context(|| format!("while waiting for {what}"))?)
                .await?;
        }
    }

    fn history(&self) -> String {
        let lines: Vec<String> = self
            .updates
            .iter()
            .map(|status| format!("{} {:?} {}", status.task_id, status.state(), status.message()))
            .collect();
        lines.join("; ")
    }

    async fn handle(&mut self, event: Event) -> anyhow::Result<()> {
        match event.r#type() {
            event::Type::Offers => self
                .offers
                .extend(event.offers.into_iter().flat_map(|offers| offers.offers)),
            event::Type::Rescind => {
                let id = event.rescind.context("a RESCIND names its offer")?.offer_id;
                self.offers.retain(|offer| offer.id != id);
                self.rescinded.push(id);
            }
            event::Type::InverseOffers => {
                let offers = event.inverse_offers.context("INVERSE_OFFERS has offers")?;
                self.inverse_offers.extend(offers.inverse_offers);
            }
            event::Type::Update => {
                let status = event.update.context("an UPDATE has a status")?.status;
                if let (Some(uuid), Some(agent), true) = (&status.uuid, &status.agent_id, self.acknowledge) {
                    let (agent, task, uuid) = (agent.clone(), status.task_id.clone(), uuid.clone());
                    match &self.lane {
                        Some(lane) => lane
                            .send((agent, task, uuid))
                            .ok()
                            .context("an acknowledgement failed")?,
                        None => self.calls.acknowledge(agent, task, uuid).await?,
                    }
                }
                self.updates.push(status);
            }
            event::Type::UpdateOperationStatus => {
                let status = event.update_operation_status.context("it has a status")?.status;
                if let (Some(uuid), Some(id), true) = (&status.uuid, &status.operation_id, self.acknowledge) {
                    let (agent, id, uuid) = (status.agent_id.clone(), id.clone(), uuid.value.clone());
                    self.calls.acknowledge_operation(agent, id, uuid).await?;
                }
                self.operations.push(status);
            }
            event::Type::Message => self.messages.push(event.message.context("a MESSAGE has data")?.data),
            event::Type::Error => self
                .errors
                .push(event.error.map(|error| error.message).unwrap_or_default()),
            _ => {}
        }
        Ok(())
    }
}

/// Places a task on one offer.
pub fn place(offer: &Offer, task: &Task) -> anyhow::Result<Placement> {
    Matcher::new([offer])
        .place(task.shape())
        .with_context(|| format!("{:?} does not fit on {:?}", task.shape(), offer.resources))
}
