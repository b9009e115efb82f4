//! The driver's part in the comparison after a [`Restore`].
//!
//! The scheduler gets no offer and no update from an agent until it has compared that agent's tasks. So it cannot act on
//! outdated state there, however late the agent returns.

use std::error::Error;
use std::time::Duration;

use proffer_proto::internal::restore::DIFFERENCE;
use proffer_proto::permissions::ADMINISTRATOR;
use proffer_proto::secrets;
use proffer_proto::v1::{AgentId, FrameworkId, Offer, TaskStatus};
use proffer_units::unix_time;
use tokio::time::Instant;

use super::Driver;
use crate::calls::CallError;
use crate::fenced_store::FencedStore;
use crate::offers::filters;
use crate::operator::{AccessClient, OperatorClient};
use crate::outcome::Outcome;
use crate::restore::Restore;
use crate::scheduler::Scheduler;
use crate::state::State;

/// The time after an election in which running agents reconnect, including those that the backup lacks.
const RECONNECT_PERIOD: Duration = Duration::from_secs(10);
/// The interval of the checks for decisions and returning agents: while workloads are held, and otherwise.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(15);

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Debug)]
pub(super) struct RestoreWatch {
    store: FencedStore,
    operator: OperatorClient,
    secrets: State,
    polled_at: Instant,
}

impl<S: Scheduler> Driver<S> {
    /// Enables [`Scheduler::restored`]. This includes [`with_store`](Self::with_store), and reserves the keys that start
    /// with `sdk-restore/`.
    #[must_use]
    pub fn with_restores(mut self, store: FencedStore) -> Self {
        self.restores = Some(RestoreWatch {
            store: store.clone(),
            operator: OperatorClient::new(self.options.masters.clone()),
            secrets: State::of(self.options.masters.clone(), secrets::NAMESPACE),
            polled_at: Instant::now(),
        });
        self.with_store(store)
    }

    /// Makes the first comparison, before any other handler runs. Retries until it succeeds or the run is stopped.
    pub(super) async fn begin_restore(&mut self) {
        while let Err(error) = self.try_begin_restore().await {
            tracing::warn!(
                error,
                "failed to check whether the masters were restored from a backup; retrying"
            );
            if let Ok(Some(exit_mode)) = tokio::time::timeout(POLL_INTERVAL, self.exit_requests.1.recv()).await {
                return self.context.end(exit_mode);
            }
            if self.step_down_if_fenced() {
                return;
            }
        }
    }

    async fn try_begin_restore(&mut self) -> Result<(), Failure> {
        let Some(watch) = &mut self.restores else { return Ok(()) };
        let Some(restore) = Restore::load(watch.store.state()).await? else {
            return Ok(());
        };
        if restore.is_new() {
            tracing::warn!("the masters were restored from a backup; comparing it with the agents' tasks");
            let elected = watch.operator.get_master().await?.elected_time();
            let leading = unix_time::now().saturating_sub(Duration::try_from_secs_f64(elected).unwrap_or_default());
            tokio::time::sleep(RECONNECT_PERIOD.saturating_sub(leading)).await;
        }

        if self.context.framework_id.is_none()
            && let Some(id_store) = &self.id_store
        {
            self.context.framework_id = id_store.read().await?;
        }
        if self.context.framework_id.is_none() && restore.is_new() {
            self.context.framework_id = self.find_adopted_framework(&restore).await?;
            self.context.framework.id.clone_from(&self.context.framework_id);
        }
        self.context.restore = Some(restore);
        self.try_poll_restore().await
    }

    /// Finds this scheduler's framework if it registered after the backup. The masters have adopted it from the agents.
    async fn find_adopted_framework(&mut self, restore: &Restore) -> Result<Option<FrameworkId>, CallError> {
        let masters = self.options.masters.clone();
        let caller = AccessClient::new(masters.clone()).whoami().await?;
        let principal = caller.name.filter(|name| name != ADMINISTRATOR).unwrap_or_default();
        let restored_ms = unix_time::milliseconds(unix_time::from_system_time(restore.time()));

        let mut frameworks = OperatorClient::new(masters)
            .get_frameworks()
            .await?
            .frameworks
            .into_iter();
        let adopted = frameworks.find(|other| {
            !other.connected
                && other.framework_info.name == self.context.framework.name
                && other.framework_info.principal() == principal
                && other
                    .registered_time
                    .is_some_and(|time| time.nanoseconds / 1_000_000 >= restored_ms)
        });
        Ok(adopted.and_then(|adopted| adopted.framework_info.id))
    }

    /// Handles a restore that this process has outlived. Its state is current, unless an earlier one has left holds.
    pub(super) async fn outlive_restore(&mut self) -> Result<(), Failure> {
        let Some(watch) = self.restores.as_ref().filter(|_| self.was_registered) else {
            return Ok(());
        };
        let Some(mut restore) = Restore::load(watch.store.state()).await?.filter(Restore::is_new) else {
            return Ok(());
        };
        if self.context.restore.as_ref().is_some_and(Restore::has_holds) {
            // The next term compares from the start.
            self.context.step_down();
            return Ok(());
        }
        self.context.restore = None;
        restore.mark_repaired();
        Ok(restore.save(&watch.store).await?)
    }

    pub(super) fn restore_poll_at(&self) -> Option<Instant> {
        let restore = self.context.restore.as_ref().filter(|_| self.context.connected)?;
        let is_busy = restore.has_holds() || restore.has_news;
        Some(self.restores.as_ref()?.polled_at + if is_busy { POLL_INTERVAL } else { IDLE_POLL_INTERVAL })
    }

    pub(super) async fn poll_restore(&mut self) {
        if let Err(error) = self.try_poll_restore().await {
            tracing::warn!(
                error,
                "failed to compare the restored state with the agents' tasks; retrying"
            );
        }
        if let Some(watch) = &mut self.restores {
            watch.polled_at = Instant::now();
        }
    }

    /// Reads the tasks of new agents and the operator's decisions, and has the scheduler compare again.
    async fn try_poll_restore(&mut self) -> Result<(), Failure> {
        let Some((watch, restore)) = self.restores.as_mut().zip(self.context.restore.as_mut()) else {
            return Ok(());
        };
        let store = watch.store.clone();
        let decisions = restore
            .read_decisions(store.state(), &self.context.framework.name)
            .await?;
        let mut surveyed = Ok(());
        if let Some(framework_id) = &self.context.framework_id {
            surveyed = restore.survey(&mut watch.operator, framework_id).await;
        }
        let refreshed = restore.lost_secrets.refresh(&watch.secrets).await;
        // A survey that has failed may still have added agents.
        if restore.has_news || restore.has_holds() {
            self.compare(store.state().namespace()).await;
        }
        surveyed?;
        refreshed?;

        if let Some(restore) = &mut self.context.restore {
            restore.save(&store).await?;
        }
        for key in decisions {
            store.state().delete(key).await?;
        }
        self.context.restore.take_if(|restore| restore.is_over());
        Ok(())
    }

    async fn compare(&mut self, namespace: &str) {
        let Some(mut restore) = self.context.restore.take() else {
            return;
        };
        let before = restore.held();
        restore.begin_comparison();
        self.scheduler.restored(&mut self.context, &mut restore).await;

        let context = &mut self.context;
        let held = restore.held();
        for name in held.difference(&before) {
            tracing::warn!(
                workload = name,
                "holding a workload after a restore; see `proffer status`"
            );
        }
        context
            .publisher()
            .publish_all(DIFFERENCE, restore.subjects(&context.framework.name, namespace));
        // The scheduler may have ignored the status of a task that it has now adopted or given up.
        if std::mem::take(&mut restore.has_news) || held != before {
            context.tasks.forget_deliveries();
            self.reconciler.subscribed(Instant::now(), &context.tasks, true);
        }
        context.restore = Some(restore);
    }

    /// Returns true if the scheduler has compared an agent's tasks, which it may do now.
    async fn is_compared(&mut self, agent_id: &AgentId) -> bool {
        let is_done = |driver: &Self| {
            driver
                .context
                .restore
                .as_ref()
                .is_none_or(|restore| restore.has_surveyed(agent_id))
        };
        if !is_done(self)
            && self
                .restores
                .as_ref()
                .is_some_and(|watch| watch.polled_at.elapsed() >= POLL_INTERVAL)
        {
            self.poll_restore().await;
        }
        is_done(self)
    }

    /// Returns false if an update must be dropped. It is sent or reconciled again.
    pub(super) async fn may_deliver(&mut self, status: &TaskStatus) -> bool {
        if self.context.restore.is_some()
            && let Some(agent_id) = &status.agent_id
            && Outcome::of(status) != Some(Outcome::Lost)
            && !self.is_compared(agent_id).await
        {
            return false;
        }
        self.context
            .restore
            .iter_mut()
            .for_each(|restore| restore.observe(status));
        true
    }

    /// Declines the offers of agents that are not compared yet, and returns the others.
    pub(super) async fn usable_offers(&mut self, offers: Vec<Offer>) -> Vec<Offer> {
        let Some((watch, restore)) = self.restores.as_ref().zip(self.context.restore.as_ref()) else {
            return offers;
        };
        // A workload that was submitted since the last comparison may use an outdated secret.
        if !restore.lost_secrets.is_empty() {
            let store = watch.store.clone();
            self.compare(store.state().namespace()).await;
        }
        let mut usable = Vec::new();
        for offer in offers {
            if self.is_compared(&offer.agent_id).await {
                usable.push(offer);
            } else {
                self.context.decline(vec![offer.id], Some(filters(POLL_INTERVAL)));
            }
        }
        usable
    }
}
