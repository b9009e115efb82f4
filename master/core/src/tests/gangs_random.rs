//! Randomized test that no gang is launched partially: small clusters under churn, with many seeds.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::link::master_message::Body;
use proffer_proto::v1::{TaskState, TaskStatus};

use super::World;
use crate::{Answer, Config, Effect};

/// The number of seeds in a normal test run. `-- --ignored gang` runs all of them.
const SEEDS: u64 = 150;
const SEEDS_ALL: u64 = 10_000;
const STEPS: usize = 60;

/// Steele, Lea and Flood's SplitMix64.
struct Chance(u64);

impl Chance {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

/// The observed state of a gang.
struct Seen {
    name: String,
    framework: String,
    minimum: usize,
    /// The members without an outcome yet.
    open: BTreeSet<String>,
    is_launched: bool,
}

/// Counts of outcomes over all seeds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Outcome {
    gangs: usize,
    launched: usize,
    /// The launched gangs that had to wait first.
    later: usize,
    ended: usize,
    surplus: usize,
    lent: usize,
    preempted: usize,
}

impl std::ops::AddAssign for Outcome {
    fn add_assign(&mut self, other: Self) {
        self.gangs += other.gangs;
        self.launched += other.launched;
        self.later += other.later;
        self.ended += other.ended;
        self.surplus += other.surplus;
        self.lent += other.lent;
        self.preempted += other.preempted;
    }
}

struct Run {
    seed: u64,
    chance: Chance,
    world: World,
    now: u64,
    made: u64,
    gangs: Vec<Seen>,
    /// Tasks for which a kill was sent.
    kills: BTreeSet<String>,
    /// True while a gang is being submitted.
    is_arriving: bool,
    /// The last call was rejected.
    is_rejected: bool,
    outcome: Outcome,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut run = Run {
            seed,
            chance: Chance(seed),
            world: World::new(Config::default()),
            now: 0,
            made: 0,
            gangs: Vec::new(),
            kills: BTreeSet::new(),
            is_arriving: false,
            is_rejected: false,
            outcome: Outcome::default(),
        };
        run.world.line("manual");
        run.line("level 3");
        run.subscribe("f1");
        run.subscribe("f2");
        run.subscribe("f3");
        for agent in ["a1", "a2", "a3", "a4"] {
            run.register(agent);
        }
        run
    }

    /// Runs one input, then commits each resulting proposal as a separate input.
    fn line(&mut self, text: &str) {
        self.is_rejected = false;
        self.world.line(&format!("{}ms {text}", self.now));
        self.look();
        while self.world.proposals() > 0 {
            self.world.line(&format!("{}ms commit", self.now));
            self.look();
        }
    }

    fn subscribe(&mut self, framework: &str) {
        let can = if framework == "f3" {
            "PARTITION_AWARE,BACKFILL"
        } else {
            "PARTITION_AWARE"
        };
        self.line(&format!("{framework} subscribes timeout=1000 can={can}"));
    }

    fn register(&mut self, agent: &str) {
        let own = self.world.tasks_on(agent);
        self.register_with(agent, &own);
    }

    fn register_with(&mut self, agent: &str, tasks: &[String]) {
        let own: Vec<String> = tasks
            .iter()
            .map(|task| format!("{task}:RUNNING:cpus,1;mem,32"))
            .collect();
        let tasks = if own.is_empty() {
            String::new()
        } else {
            format!(" tasks={}", own.join("+"))
        };
        self.line(&format!("{agent} registers cpus:4;mem:1024{tasks}"));
    }

    /// Checks the last step's effects against the rules for gangs.
    fn look(&mut self) {
        let effects = std::mem::take(&mut self.world.last);
        let mut launched: BTreeSet<String> = BTreeSet::new();
        let mut told: BTreeMap<String, TaskStatus> = BTreeMap::new();
        for effect in effects {
            match effect {
                Effect::SendAgent { message, .. } => match message.body {
                    Some(Body::Launch(launch)) => {
                        launched.extend(launch.tasks.into_iter().map(|task| task.task_id.value));
                    }
                    Some(Body::Kill(kill)) => {
                        let framework = self.world.name(kill.framework_id.as_str());
                        self.kills.insert(format!("{framework}/{}", kill.task_id));
                    }
                    _ => {}
                },
                Effect::SendEvent { event, .. } => {
                    let offers = event.offers.iter().flat_map(|offers| &offers.offers);
                    self.outcome.lent += offers.filter(|offer| offer.lent_until.is_some()).count();
                    if let Some(update) = event.update {
                        self.outcome.preempted += usize::from(
                            update.status.reason() == proffer_proto::v1::task_status::Reason::ContainerPreempted,
                        );
                        told.insert(update.status.task_id.value.clone(), update.status);
                    }
                }
                Effect::Answer {
                    answer: Answer::Rejected(_) | Answer::NoEffect(_),
                    ..
                } => self.is_rejected = true,
                _ => {}
            }
        }
        for gang in &mut self.gangs {
            let of = |tasks: &BTreeSet<String>, gang: &Seen| -> BTreeSet<String> {
                tasks
                    .iter()
                    .filter(|task| task.starts_with(&format!("{}-", gang.name)))
                    .cloned()
                    .collect()
            };
            let now = of(&launched, gang);
            let dropped = gang
                .open
                .iter()
                .filter(|task| told.get(*task).is_some_and(is_end))
                .cloned();
            let dropped: BTreeSet<String> = dropped.collect();
            let fail = |why: &str| -> ! {
                panic!(
                    "seed {}: gang {} {why}, after:\n{}",
                    self.seed, gang.name, self.world.out
                )
            };
            if !now.is_empty() {
                if gang.is_launched || !now.is_subset(&gang.open) {
                    fail("is launched twice, or after it had ended");
                }
                if now.len() < gang.minimum {
                    fail(&format!(
                        "needs {} members, and {} are launched",
                        gang.minimum,
                        now.len()
                    ));
                }
                gang.is_launched = true;
                self.outcome.launched += 1;
                self.outcome.later += usize::from(!self.is_arriving);
                self.outcome.surplus += usize::from(now.len() < gang.open.len());
                gang.open.retain(|task| !now.contains(task) && !dropped.contains(task));
                if !gang.open.is_empty() {
                    fail("is launched, and not every member was told");
                }
            } else if dropped.len() == 1 && told[dropped.first().expect("one")].state() == TaskState::TaskKilled {
                gang.open.retain(|task| !dropped.contains(task));
            } else if !dropped.is_empty() {
                if dropped.len() < gang.open.len() {
                    fail("has ended, and not every member was told");
                }
                gang.open.clear();
                self.outcome.ended += 1;
            }
        }
    }

    /// Ends the waiting gangs of a framework that cannot be notified.
    fn forget(&mut self, framework: &str) {
        for gang in self.gangs.iter_mut().filter(|gang| gang.framework == framework) {
            self.outcome.ended += usize::from(!gang.open.is_empty());
            gang.open.clear();
        }
    }

    fn gang(&mut self, framework: &str) {
        self.made += 1;
        let name = format!("g{}", self.made);
        let count = 2 + self.chance.below(6);
        let minimum = 1 + self.chance.below(count);
        let wait = [0, 3_000, 12_000, 30_000][self.chance.below(4) as usize];
        let offers = self.world.open_offers(framework);
        let offers: Vec<String> = offers
            .into_iter()
            .filter(|_| self.chance.one_in(2))
            .map(|offer| offer.0)
            .collect();
        let members: Vec<String> = (0..count)
            .map(|member| {
                let at = if self.chance.one_in(8) {
                    format!("@a{}", self.chance.below(4) + 1)
                } else {
                    String::new()
                };
                format!("{name}-{member}:cpus,{};mem,64{at}", 1 + self.chance.below(3))
            })
            .collect();
        self.gangs.push(Seen {
            name: name.clone(),
            framework: framework.to_owned(),
            minimum: minimum as usize,
            open: (0..count).map(|member| format!("{name}-{member}")).collect(),
            is_launched: false,
        });
        self.outcome.gangs += 1;
        let together = if self.chance.one_in(3) { " together=yes" } else { "" };
        let refuse = [0, 2][self.chance.below(2) as usize];
        self.is_arriving = true;
        self.line(&format!(
            "{framework} gangs {name} {} min={minimum} wait={wait} offers={}{together} refuse={refuse}",
            members.join(" "),
            offers.join(",")
        ));
        self.is_arriving = false;
        if self.is_rejected {
            // The gang named a backfill offer, or an agent that is gone.
            self.gangs.pop();
            self.outcome.gangs -= 1;
        }
    }

    fn churn(&mut self) {
        let framework = format!("f{}", self.chance.below(3) + 1);
        let agent = format!("a{}", self.chance.below(4) + 1);
        let connected = self.world.stream(&framework).is_some();
        match self.chance.below(20) {
            0..=3 if connected && framework != "f3" => self.gang(&framework),
            0..=7 if connected => {
                // Tasks outside any gang.
                let Some((offer, on)) = self.world.open_offers(&framework).into_iter().next() else {
                    return;
                };
                self.made += 1;
                let max = ["", " max=2000"][usize::from(framework == "f3")];
                let cpus = 1 + self.chance.below(3);
                self.line(&format!(
                    "{framework} accepts {offer} launch=x{}:cpus,{cpus};mem,32 on={on} refuse=1{max}",
                    self.made
                ));
            }
            8 if connected => {
                for (offer, _) in self.world.open_offers(&framework) {
                    self.line(&format!("{framework} declines {offer} refuse=1"));
                }
            }
            9..=13 => {
                // Half of the tasks on one agent terminate.
                for task in self.world.tasks_on(&agent) {
                    if self.world.is_attached(&agent) && self.kills.remove(&task) {
                        self.line(&format!("{agent} updates {task} KILLED #1"));
                    } else if self.world.is_attached(&agent) && self.chance.one_in(2) {
                        let state = ["FINISHED", "KILLED", "FAILED"][self.chance.below(3) as usize];
                        self.line(&format!("{agent} updates {task} {state} #1"));
                    }
                }
            }
            14 => {
                for task in self.world.tasks_on(&agent) {
                    if self.world.is_attached(&agent) {
                        self.line(&format!("{agent} updates {task} RUNNING #1"));
                    }
                }
            }
            15 if self.world.is_attached(&agent) => self.line(&format!("{agent} disconnects")),
            15 | 16 if !self.world.is_attached(&agent) => self.register(&agent),
            17 if connected && self.chance.one_in(3) => {
                self.line(&format!("{framework} disconnects"));
                self.forget(&framework);
            }
            17 if !connected => self.subscribe(&framework),
            18 => {
                let waiting = self
                    .gangs
                    .iter()
                    .find(|gang| !gang.is_launched && !gang.open.is_empty());
                let Some((framework, member)) =
                    waiting.map(|gang| (gang.framework.clone(), gang.open.first().expect("one").clone()))
                else {
                    return;
                };
                if self.world.stream(&framework).is_some() && self.chance.one_in(4) {
                    self.line(&format!("{framework} kills {member}"));
                }
            }
            _ => self.line("tick"),
        }
    }

    fn fail_over(&mut self) {
        let agents = ["a1", "a2", "a3", "a4"];
        let running: Vec<Vec<String>> = agents.iter().map(|agent| self.world.tasks_on(agent)).collect();
        self.line(&format!("leads m{}", self.now));
        for framework in ["f1", "f2", "f3"] {
            self.forget(framework);
            self.subscribe(framework);
        }
        for (agent, tasks) in agents.iter().zip(running) {
            self.register_with(agent, &tasks);
        }
    }

    fn run(mut self) -> Outcome {
        for _ in 0..STEPS {
            self.now += [1, 50, 400, 1_100][self.chance.below(4) as usize];
            self.churn();
            if self.chance.one_in(400) {
                self.fail_over();
            }
        }
        // No gang waits beyond its deadline.
        self.now += 60_000;
        self.line("tick");
        if let Some(gang) = self.gangs.iter().find(|gang| !gang.open.is_empty()) {
            panic!(
                "seed {}: gang {} waits for ever, after:\n{}",
                self.seed, gang.name, self.world.out
            );
        }
        self.outcome
    }
}

/// Returns true for the final status of a waiting member.
fn is_end(status: &TaskStatus) -> bool {
    status.state().is_terminal() && status.uuid.is_none()
}

fn try_seeds(seeds: std::ops::Range<u64>) -> Outcome {
    let mut sum = Outcome::default();
    for seed in seeds {
        sum += Run::new(seed).run();
    }
    eprintln!("{sum:?}");
    sum
}

#[test]
#[ignore = "run by .ci/run master"]
fn no_gang_is_launched_in_part() {
    let sum = try_seeds(0..SEEDS);
    // Check that the seeds cover every outcome.
    let reached = [sum.launched, sum.ended, sum.surplus, sum.lent, sum.preempted];
    assert!(reached.iter().all(|count| *count > 0), "{sum:?}");
}

#[test]
#[ignore = "run by .ci/run long"]
fn no_gang_is_launched_in_part_over_all_seeds() {
    try_seeds(0..SEEDS_ALL);
}
