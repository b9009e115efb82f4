//! Failover between programs with the same name.

use std::time::Duration;

use proffer_proto::v1::scheduler::call;
use proffer_sdk::program::{Config, Ended, Error, LeadershipTerm, Program, Start, listen};
use proffer_sdk::testing::FakeMaster;
use proffer_sdk::{Context, Driver, Scheduler, Sender, State};
use tokio::sync::mpsc;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(20);

/// Steps down when it receives a message.
struct Idle(State);

impl Scheduler for Idle {
    type Message = ();

    async fn message(&mut self, context: &mut Context<()>, _: ()) {
        context.step_down();
    }
}

/// Reports the active process while on standby.
struct IdleProgram(mpsc::UnboundedSender<String>);

impl Program for IdleProgram {
    type Scheduler = Idle;
    type Remote = Sender<()>;
    type Error = Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> Result<Start<Self>, Error> {
        let driver = Driver::new(Idle(term.state().clone()), term.options());
        let sender = driver.sender();
        Ok((driver, sender))
    }

    fn stand_by(&mut self, active: Option<&str>) {
        // The test may have finished.
        let _ = active.map(|active| self.0.send(active.to_owned()));
    }

    async fn torn_down(idle: Idle) -> Result<(), Error> {
        idle.0.put("over", "yes").await.expect("the master is there");
        Ok(())
    }
}

#[tokio::test]
async fn the_next_program_takes_over_what_the_one_before_left() {
    let mut master = FakeMaster::start().await;
    let (seen, mut heard) = mpsc::unbounded_channel();
    let begin = async || {
        let config = Config::new(master.masters(), "idle");
        listen(config, IdleProgram(seen.clone())).await.unwrap()
    };
    let (first, second) = (begin().await, begin().await);
    let first = first.lead().await.unwrap();
    let waiting = tokio::spawn(second.lead());
    let active = timeout(PATIENCE, heard.recv()).await.unwrap().unwrap();
    assert_eq!(active, first.control().to_string());
    assert_eq!(master.subscribe().await.framework_info.id, None);
    let state = State::of(master.masters(), "idle");
    let is_kept = async { while state.get("framework-id").await.unwrap().is_none() {} };
    timeout(PATIENCE, is_kept)
        .await
        .expect("the id of the framework is kept");
    first.stop().await.unwrap();
    let second = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
    assert!(master.subscribe().await.framework_info.id.is_some());
    assert_eq!(state.get("over").await.unwrap(), None);
    second.teardown().await.unwrap();
    master.call(call::Type::Teardown).await;
    let left = state.keys("").await.unwrap();
    let left: Vec<&str> = left.iter().map(|key| key.name.as_str()).collect();
    assert_eq!(left, ["over"], "neither a leader nor the id of a framework");
}

#[tokio::test]
async fn a_program_that_gave_way_may_have_another_turn() {
    let mut master = FakeMaster::start().await;
    let (seen, _heard) = mpsc::unbounded_channel();
    let standby = listen(Config::new(master.masters(), "idle"), IdleProgram(seen)).await;
    let mut handle = standby.unwrap().lead().await.unwrap();
    master.subscribe().await;
    handle.remote().send(()).unwrap();
    let Ended::Replaced(standby) = timeout(PATIENCE, handle.ended()).await.unwrap() else {
        panic!("it goes on");
    };
    let again = timeout(PATIENCE, standby.lead()).await.unwrap().unwrap();
    master.subscribe().await;
    master.error("Framework has been removed");
    let ended = timeout(PATIENCE, again.wait()).await.unwrap();
    assert!(
        matches!(&ended, Err(Error::Run(error)) if error.is_removed()),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_program_that_has_lost_its_lease_does_not_resubscribe() {
    let mut master = FakeMaster::start().await;
    let (seen, _heard) = mpsc::unbounded_channel();
    let standby = listen(Config::new(master.masters(), "idle"), IdleProgram(seen)).await;
    let mut handle = standby.unwrap().lead().await.unwrap();
    master.subscribe().await;
    let state = State::of(master.masters(), "idle");
    let is_registered = async { while state.get("framework-id").await.unwrap().is_none() {} };
    timeout(PATIENCE, is_registered).await.unwrap();

    // A process that was frozen finds both changes at once.
    state.put("leader", "a successor").await.unwrap();
    master.break_stream();

    let ended = timeout(PATIENCE, handle.ended()).await.unwrap();
    assert!(matches!(ended, Ended::Replaced(_)));
    assert!(master.calls_so_far(call::Type::Subscribe).is_empty());
}

/// Loses its lease during its first start, which then fails.
struct SlowStart {
    starts: u32,
}

impl Program for SlowStart {
    type Scheduler = Idle;
    type Remote = u32;
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        self.starts += 1;
        if self.starts == 1 {
            term.state().delete("leader").await?;
            term.fence().check().await?;
        }
        Ok((Driver::new(Idle(term.state().clone()), term.options()), self.starts))
    }
}

#[tokio::test]
async fn a_program_that_loses_its_lease_while_starting_stands_by_again() {
    let master = FakeMaster::start().await;
    let standby = listen(Config::new(master.masters(), "slow"), SlowStart { starts: 0 }).await;
    let handle = timeout(PATIENCE, standby.unwrap().lead()).await.unwrap().unwrap();
    assert_eq!(*handle.remote(), 2);
}

/// Blocks its thread until the lease has been renewed twice. Its first start then loses the lease, but succeeds.
struct BlockingStart {
    starts: u32,
}

impl Program for BlockingStart {
    type Scheduler = Idle;
    type Remote = u32;
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        self.starts += 1;
        if self.starts == 1 {
            let state = State::of(term.masters().clone(), "blocking");
            let renewals = async move {
                let mut versions = std::collections::BTreeSet::new();
                while versions.len() < 3 {
                    versions.insert(state.get("leader").await.unwrap().unwrap().version);
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            };
            std::thread::spawn(|| on_own_runtime(renewals)).join().unwrap();
            term.state().delete("leader").await?;
        }
        Ok((Driver::new(Idle(term.state().clone()), term.options()), self.starts))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn on_own_runtime<T>(future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("in time")
}

#[tokio::test]
async fn the_lease_is_renewed_during_a_blocking_start_and_checked_after_it() {
    let master = FakeMaster::start().await;
    let config = Config::new(master.masters(), "blocking");
    let lead = async {
        let standby = listen(config, BlockingStart { starts: 0 }).await.unwrap();
        *standby.lead().await.unwrap().remote()
    };
    assert_eq!(tokio::task::spawn_blocking(|| on_own_runtime(lead)).await.unwrap(), 2);
}

/// Compiles only if the released types keep their auto traits.
const _: fn() = || {
    fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is_unwind_safe::<proffer_sdk::Masters>();
    is_unwind_safe::<proffer_sdk::Context<()>>();
    is_unwind_safe::<proffer_sdk::program::Standby<()>>();
};
