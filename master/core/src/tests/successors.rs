//! Long-running work in a full cluster: vacancies for successors, and guarantees that stay usable.
//!
//! The framework `f1` runs the workload `shop` in the role `web`. `f2` wants every free CPU for the role `lab`.

use std::time::Duration;

use super::World;
use crate::Config;

/// A world whose lines need no times.
pub(super) struct Script {
    world: World,
    seconds: u64,
}

impl Script {
    pub(super) fn new(lines: &[&str]) -> Self {
        let world = World::new(Config {
            ping_interval: Duration::from_secs(86_400),
            offer_timeout: None,
            contended_offer_timeout: None,
            gang_wait_max: Duration::from_secs(300),
            ..Config::default()
        });
        let mut script = Script { world, seconds: 0 };
        script.run(&[
            "level 3",
            "f1 subscribes roles=web suppressed=web timeout=9999",
            "f2 subscribes roles=lab suppressed=lab timeout=9999",
        ]);
        script.run(lines);
        script
    }

    /// Returns the effects of the lines, without allocation roles.
    pub(super) fn run(&mut self, lines: &[&str]) -> String {
        let start = self.world.out.len();
        for line in lines {
            self.world.line(&format!("{}ms {line}", 1000 * self.seconds));
        }
        let effects = &self.world.out[start..];
        assert!(
            !effects.contains("rejected") && !effects.contains("LOST"),
            "{}",
            self.world.out
        );
        effects
            .replace("{allocated to web}", "")
            .replace("{allocated to lab}", "")
    }

    pub(super) fn wait(&mut self, seconds: u64) -> String {
        let mut effects = String::new();
        for _ in 0..seconds {
            self.seconds += 1;
            effects += &self.run(&["tick"]);
        }
        effects
    }
}

#[track_caller]
pub(super) fn has(effects: String, wanted: &str) {
    assert!(effects.contains(wanted), "no {wanted:?} in:\n{effects}");
}

#[track_caller]
pub(super) fn lacks(effects: String, unwanted: &str) {
    assert!(!effects.contains(unwanted), "{unwanted:?} in:\n{effects}");
}

const CRASH: [&str; 2] = ["a1 updates f1/shop1 FAILED #1", "f1 acknowledges a1 shop1 #1"];
const RESTART: [&str; 2] = ["f1 requests cpus,2/workload:shop", "f1 revives"];
const BATCH: [&str; 2] = ["f2 requests cpus,1/x99/id:sweep/limit:28800000", "f2 revives"];

/// One agent, half of which `shop` has just left.
fn crashed() -> Script {
    let mut script = Script::new(&[
        "a1 registers cpus:4;mem:1024",
        "f1 requests cpus,2/workload:shop/size:1 role=web",
        "f1 gangs g1 shop1:cpus,2@a1",
        "f2 gangs g2 t1:cpus,2@a1",
    ]);
    script.run(&BATCH);
    lacks(script.run(&CRASH), "offers");
    script
}

#[test]
fn a_vacancy_outlasts_the_backoff_and_goes_only_to_its_workload() {
    let mut script = crashed();
    lacks(
        script.run(&["f1 requests cpus,2/workload:other cpus,1", "f1 revives"]),
        "offers",
    );
    lacks(script.wait(90), "offers");
    has(script.run(&RESTART), "f1 <- offers o1 a1 cpus:2 for shop");
    lacks(script.run(&["f1 declines o1"]), "offers");
    has(script.wait(2), "f1 <- offers o2 a1 cpus:2 for shop");
    has(script.run(&["f1 accepts o2 launch=shop2:cpus,2"]), "a1 <- vacancies []");
}

#[test]
fn a_vacancy_ends_with_its_workload_and_with_its_framework() {
    for end in ["f1 requests cpus,2/workload:shop/size:0 role=web", "f1 tears-down"] {
        has(crashed().run(&[end]), "f2 <- offers o1 a1 cpus:2");
    }
}

#[test]
fn a_vacancy_waits_for_the_next_scheduler_to_declare_its_workload() {
    let mut script = crashed();
    script.run(&["f1 disconnects"]);
    lacks(script.wait(100), "offers");
    script.run(&["f1 subscribes roles=web suppressed=web timeout=9999"]);
    lacks(script.wait(29), "offers");
    has(script.wait(2), "f2 <- offers o1 a1 cpus:2");
}

#[test]
fn a_smaller_version_leaves_room_for_a_rollback_until_the_workload_shrinks() {
    let mut script = crashed();
    lacks(script.run(&["f1 gangs g3 shop2:cpus,1@a1"]), "offers");
    has(
        script.run(&["f1 requests cpus,1/workload:shop/size:1 role=web"]),
        "f2 <- offers o1 a1 cpus:1",
    );
}

#[test]
fn a_larger_version_waits_only_for_the_difference() {
    let mut script = crashed();
    script.run(&["f1 requests cpus,3/workload:shop/size:1 role=web"]);
    lacks(
        script.run(&["f1 requests cpus,3/workload:shop", "f1 revives"]),
        "offers",
    );
    has(script.run(&["a1 updates f2/t1 FINISHED #2"]), "a1 cpus:3 for shop");
}

#[test]
fn a_vacancy_counts_against_the_limit_but_not_against_its_successor() {
    let mut script = crashed();
    script.run(&[
        "f2 suppresses",
        "operator quotas web=/cpus,2",
        "a2 registers cpus:4;mem:1024",
    ]);
    lacks(script.run(&["f1 requests cpus,1", "f1 revives"]), "offers");
    has(
        script.run(&["f1 requests cpus,2/workload:shop/avoid:a1"]),
        "a2 cpus:2 for shop",
    );

    has(
        crashed().run(&["operator quotas web=/cpus,1"]),
        "f2 <- offers o1 a1 cpus:1",
    );
}

#[test]
fn a_successor_comes_before_the_unmet_guarantee_of_another_role() {
    let mut script = crashed();
    lacks(script.run(&["operator quotas lab=cpus,4/"]), "offers");
    has(script.run(&RESTART), "a1 cpus:2 for shop");
}

#[test]
fn a_failing_workload_lends_for_as_long_as_it_has_failed() {
    let mut script = crashed();
    script.run(&["f2 requests cpus,2/x99/id:sweep/limit:100000"]);
    lacks(script.wait(99), "offers");
    has(script.wait(1), "a1 cpus:2 for sweep lent until");
    script.run(&["f2 accepts o1 launch=t2:cpus,2 max=100000"]);
    lacks(script.run(&RESTART), "offers");
    has(script.run(&["a1 updates f2/t2 FINISHED #2"]), "a1 cpus:2 for shop");
}

#[test]
fn a_crash_loop_loses_its_place_in_the_end_but_rare_crashes_do_not() {
    for (run_seconds, is_lost) in [(50, true), (70, false)] {
        let mut script = crashed();
        let mut effects = String::new();
        for number in 2..8 {
            script.run(&[&format!("f1 gangs g{number} shop{number}:cpus,2@a1")]);
            script.wait(run_seconds);
            effects += &script.run(&[&format!("a1 updates f1/shop{number} FAILED #{number}")]);
        }
        assert_eq!(effects.contains("for sweep"), is_lost, "{effects}");
    }
}

#[test]
fn an_unused_guarantee_is_kept_in_one_piece_away_from_the_roles_tasks() {
    let mut script = Script::new(&[
        "a1 registers cpus:7;mem:1024",
        "a2 registers cpus:5;mem:1024",
        "operator quotas web=cpus,4/",
        "f1 requests cpus,2/workload:shop/size:1 role=web",
        "f1 gangs g1 shop1:cpus,2@a1",
    ]);
    let offers = script.run(&["f2 requests cpus,2/x99/id:sweep", "f2 revives"]);
    has(offers, "f2 <- offers o1 a1 cpus:5;mem:1024, o2 a2 cpus:3;mem:1024");
}

/// `shop` has lost its host, and these tasks fill the other one.
fn after_a_lost_host(quotas: &str, tasks: [&str; 3]) -> Script {
    let mut script = Script::new(&[
        "a1 registers cpus:2;mem:1024",
        "a2 registers cpus:3;mem:1024",
        &format!("operator quotas {quotas}"),
        "f1 requests cpus,2/workload:shop/size:1 role=web",
        "f1 gangs g1 shop1:cpus,2@a1",
    ]);
    for task in tasks {
        script.wait(1);
        script.run(&[&format!("f2 gangs {task} {task}:cpus,1@a2")]);
    }
    script.run(&BATCH);
    script.world.line("3000ms operator gone a1");
    script.run(&RESTART);
    script
}

#[test]
fn a_guarantee_preempts_the_newest_tasks_that_allow_it() {
    let mut script = after_a_lost_host("web=cpus,2/", ["preemptible1", "preemptible2", "preemptible3"]);
    lacks(script.wait(9), "kill");
    let effects = script.wait(60);
    assert_eq!(effects.matches("<- kill").count(), 2, "{effects}");
    lacks(effects, "preemptible1");
    lacks(script.run(&["a2 updates f2/preemptible2 KILLED #1"]), "offers");
    has(
        script.run(&["a2 updates f2/preemptible3 KILLED #2"]),
        "f1 <- offers o1 a2 cpus:2",
    );
}

#[test]
fn an_offer_of_an_agent_that_a_request_avoids_does_not_delay_its_preemption() {
    let mut script = Script::new(&[
        "a1 registers cpus:2;mem:1024",
        "a2 registers cpus:2;mem:1024",
        "f1 requests cpus,2/workload:shop/size:1 role=web",
        "f2 gangs g1 preemptible1:cpus,2@a2",
        "operator quotas web=cpus,4/",
    ]);
    has(
        script.run(&["f1 requests cpus,2/workload:shop/avoid:a1 cpus,1/any", "f1 revives"]),
        "f1 <- offers o1 a1",
    );
    has(script.wait(12), "kill");
}

#[test]
fn a_restart_of_one_workload_does_not_delay_the_preemption_for_an_earlier_request() {
    const EARLIER: &str = "f1 requests cpus,2/avoid:a1";
    let mut script = Script::new(&[
        "a1 registers cpus:2;mem:1024",
        "a2 registers cpus:2;mem:1024",
        "f1 requests cpus,2/workload:shop/size:1 role=web",
        "f1 gangs g1 shop1:cpus,2@a1",
        "f2 gangs g2 preemptible1:cpus,2@a2",
        "operator quotas web=cpus,4/",
        EARLIER,
        "f1 revives",
    ]);
    lacks(script.wait(6), "kill");
    script.run(&CRASH);
    has(script.run(&[&format!("{EARLIER} cpus,2/workload:shop")]), "for shop");
    script.run(&["f1 accepts o1 launch=shop2:cpus,2", EARLIER]);
    has(script.wait(6), "kill");
}

/// Batch tasks were preempted for `shop`, which has declined their agent. New batch tasks have filled it again.
fn after_a_declined_preemption() -> Script {
    let mut script = after_a_lost_host("web=cpus,2/", ["t1", "preemptible2", "preemptible3"]);
    has(script.wait(12), "kill");
    decline_and_refill(&mut script, 1, [2, 3]);
    script
}

/// Reports that two tasks were killed, declines their resources, and launches the next two tasks on them.
fn decline_and_refill(script: &mut Script, offer: usize, killed: [usize; 2]) {
    let updates = killed.map(|task| format!("a2 updates f2/preemptible{task} KILLED #{task}"));
    has(
        script.run(&[&updates[0], &updates[1]]),
        &format!("f1 <- offers o{offer} a2 cpus:2"),
    );
    // The unused guarantee would keep the resources free.
    script.run(&["f2 suppresses", "operator quotas web=/"]);
    script.run(&[&format!("f1 declines o{offer}")]);
    for task in killed.map(|task| task + 2) {
        script.run(&[&format!("f2 gangs g{task} preemptible{task}:cpus,1@a2")]);
    }
    script.run(&["operator quotas web=cpus,2/"]);
}

#[test]
fn an_agent_counts_as_unsuitable_only_after_the_second_decline() {
    let mut script = after_a_declined_preemption();
    has(script.wait(25), "kill");
    decline_and_refill(&mut script, 2, [4, 5]);
    lacks(script.wait(290), "kill");
    has(script.wait(30), "kill");
}

#[test]
fn the_declines_of_a_withdrawn_request_do_not_count_against_the_next_one() {
    let mut script = after_a_declined_preemption();
    has(script.wait(25), "kill");
    decline_and_refill(&mut script, 2, [4, 5]);
    script.run(&["f1 requests cpus,1/workload:other"]);
    script.run(&RESTART);
    has(script.wait(12), "kill");
}

#[test]
fn nothing_is_preempted_in_vain_or_beyond_a_guarantee() {
    let all = ["preemptible1", "preemptible2", "preemptible3"];
    for (quotas, tasks) in [
        ("web=cpus,2/", ["t1", "t2", "preemptible3"]),
        ("web=cpus,1/", all),
        ("web=cpus,2/ lab=cpus,2/", all),
    ] {
        lacks(after_a_lost_host(quotas, tasks).wait(60), "kill");
    }
}
