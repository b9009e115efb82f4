//! A framework with a persistent volume. It keeps one command running, always with the same directory `data`.
//!
//! The volume is on one agent, so the command waits while that agent is lost or drained.

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_sdk::clap::{self, Parser};
use proffer_sdk::fenced_store::{FencedStore, StoreError};
use proffer_sdk::offers::{Matcher, TaskShape, filters};
use proffer_sdk::program::{self, LeadershipTerm, Program, Start};
use proffer_sdk::proto::v1::{AgentId, OperationState, OperationStatus};
use proffer_sdk::{Context, Demand, Driver, EndedAttempt, HandlerResult, Offers, Scheduler, Task, operations};

/// The key of the command's attempts.
const COMMAND: &str = "command";
/// The volume's agent. It is stored before the volume is created, so that no second volume appears elsewhere.
const VOLUME_AGENT: &str = "volume/agent";
/// Stored before the first launch, so that a lost volume is never replaced by an empty one.
const VOLUME_USED: &str = "volume/used";

const VOLUME_MIB: f64 = 64.0;
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Keeps a command running with a persistent volume at `data`
#[derive(Parser, Clone)]
#[command(name = "keeper", version)]
struct Args {
    #[command(flatten)]
    program: program::Args,
    /// Shell command
    command: String,
}

struct Keeper {
    task: Task,
    volume_id: String,
    volume_agent: Option<AgentId>,
    is_volume_used: bool,
    not_before: Instant,
    /// A failure that no retry can fix.
    failure: Option<String>,
    store: FencedStore,
}

impl Keeper {
    fn is_due(&self, context: &Context<()>) -> bool {
        context.attempt(COMMAND).is_none() && Instant::now() >= self.not_before
    }

    async fn use_offers(&mut self, context: &mut Context<()>, offers: &Offers) -> Result<(), StoreError> {
        let mut resources = offers.iter().flat_map(|offer| &offer.resources);
        let is_offered = resources.any(|resource| operations::volume_id(resource) == Some(&self.volume_id));
        if !is_offered && !self.is_volume_used {
            return self.create_volume(context, offers).await;
        }
        if let Some(place) = Matcher::new(offers).place_with_volume(self.task.shape(), &self.volume_id) {
            self.store.put(VOLUME_USED, "true").await?;
            self.is_volume_used = true;
            context.launch_attempt(COMMAND, place, self.task.clone());
        }
        Ok(())
    }

    /// Reserves disk space, and makes it a volume. A later offer then has the volume.
    async fn create_volume(&mut self, context: &mut Context<()>, offers: &Offers) -> Result<(), StoreError> {
        let shape = TaskShape::default().disk(VOLUME_MIB);
        let is_allowed = |agent: &AgentId| self.volume_agent.as_ref().is_none_or(|chosen| chosen == agent);
        let Some(place) = Matcher::new(offers).place_where(&shape, is_allowed) else {
            return Ok(());
        };
        self.store.put(VOLUME_AGENT, place.agent_id.value.clone()).await?;
        self.volume_agent = Some(place.agent_id);

        let space = operations::reserved(operations::scalar("disk", VOLUME_MIB), context.role());
        let mut steps = Vec::new();
        // An earlier try may have reserved the space, which the matcher then prefers.
        if place.resources.iter().any(|disk| disk.reservations.is_empty()) {
            let id = format!("reserve-{}", place.offer_ids[0]);
            steps.push(operations::named(operations::reserve(vec![space.clone()]), &id));
        }
        let create = operations::create(vec![operations::volume(space, &self.volume_id, "data")]);
        steps.push(operations::named(create, &format!("create-{}", place.offer_ids[0])));
        context.accept(place.offer_ids, steps, Some(filters(Duration::ZERO)));
        self.not_before = Instant::now() + RESTART_DELAY;
        Ok(())
    }
}

impl Scheduler for Keeper {
    type Message = ();

    fn after_event(&mut self, context: &mut Context<()>) {
        let mut demand = Demand::new();
        if self.is_due(context) {
            // No shape describes a volume.
            demand.any_offers(context.role());
        }
        context.set_demand(demand);
        if self.failure.is_some() {
            // The volume belongs to the role, and outlives the framework.
            context.teardown();
        }
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        if self.is_due(context)
            && let Err(error) = self.use_offers(context, &offers).await
        {
            tracing::warn!(%error, "failed to store the volume's record; waiting for the next offer");
        }
    }

    async fn operation(&mut self, _: &mut Context<()>, status: OperationStatus) {
        if status.state() != OperationState::OperationFinished {
            tracing::warn!(state = ?status.state(), reason = status.message(), "the volume is not created yet");
        }
    }

    async fn attempt_ended(&mut self, _: &mut Context<()>, ended: &EndedAttempt) -> HandlerResult {
        tracing::warn!(%ended, "the command starts again once its volume is offered");
        if ended.outcome == proffer_sdk::Outcome::Invalid {
            self.failure = Some(ended.to_string());
        }
        self.not_before = Instant::now() + RESTART_DELAY;
        Ok(())
    }
}

impl Program for Args {
    type Scheduler = Keeper;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        let (attempts, entries) = term.load(&["volume/"]).await?;
        let stored = |key: &str| entries.iter().find(|entry| entry.key == key);
        let keeper = Keeper {
            task: Task::command("keeper", &self.command)
                .cpus(0.1)
                .mem(32.0)
                .long_running(),
            volume_id: term.state().namespace().to_owned(),
            volume_agent: stored(VOLUME_AGENT).map(|entry| String::from_utf8_lossy(&entry.value).into_owned().into()),
            is_volume_used: stored(VOLUME_USED).is_some(),
            not_before: Instant::now(),
            failure: None,
            store: attempts.store(),
        };
        // The command cannot run elsewhere, so giving it up would only restart it when its agent returns.
        let attempts = attempts.lost_after(Duration::MAX);
        let options = term.options().tick(RESTART_DELAY / 4);
        Ok((Driver::new(keeper, options).with_attempts(attempts), ()))
    }

    async fn torn_down(keeper: Keeper) -> anyhow::Result<()> {
        anyhow::bail!("the command cannot run: {}", keeper.failure.unwrap_or_default())
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    ensure!(
        args.program.role != "*",
        "a volume belongs to a role: name one with --role"
    );
    args.program.run(args.clone())
}
