//! Offers age with the driver's probes, so a delay in the master is not blamed on a framework.

use std::time::Duration;

use super::World;
use crate::Config;

/// `f1` holds the only offer since 0 ms, and `f2` waits for it.
fn contended() -> World {
    let mut world = World::new(Config {
        probes: true,
        ..Config::default()
    });
    world.line("0ms f1 subscribes roles=a");
    world.line("0ms a1 registers cpus:4;mem:1024");
    world.line("0ms f2 subscribes roles=b");
    world
}

/// Delivers probes that each take `delay_ms` longer than asked, until `text` is emitted. Returns the time then.
fn probe_until(world: &mut World, mut now_ms: u64, delay_ms: u64, text: &str) -> u64 {
    while !world.out.contains(text) {
        let pause = world.master.next_probe().expect("the clock runs while an offer ages");
        now_ms += pause.as_millis() as u64 + delay_ms;
        world.line(&format!("{now_ms}ms probe"));
    }
    now_ms
}

#[test]
fn an_accept_that_waited_in_the_master_launches_its_task() {
    let mut world = contended();
    world.line("50ms probe");
    world.line("9000ms tick");
    world.line("9001ms probe");
    world.line("9002ms f1 accepts o1 launch=t0:cpus,1;mem,32");
    assert!(world.out.contains("a1 <- launch f1/t0"), "{}", world.out);
    assert!(!world.out.contains("rescind"), "{}", world.out);
}

#[test]
fn an_unanswered_offer_is_rescinded_later_under_overload() {
    assert_eq!(probe_until(&mut contended(), 0, 0, "f1 <- rescind o1"), 1050);
    assert_eq!(probe_until(&mut contended(), 0, 100, "f1 <- rescind o1"), 3150);
}

#[test]
fn a_trial_whose_answer_waited_in_the_master_restores_trust() {
    let mut world = contended();
    probe_until(&mut world, 0, 0, "f1 <- rescind o1");
    world.line("1051ms f2 accepts o2 launch=t1:cpus,4;mem,1024");
    world.line("32000ms tick");
    world.line("32001ms a1 updates f2/t1 FINISHED #1");
    assert!(world.out.contains("f1 <- offers o3"), "{}", world.out);
    world.line("37000ms tick");
    world.line("37001ms f1 declines o3 refuse=100");
    world.line("37002ms operator explains f1");
    assert!(!world.out.contains("last until"), "{}", world.out);
}

#[test]
fn probes_stop_when_all_offers_are_old_and_such_an_offer_is_rescinded_at_once() {
    let mut world = World::new(Config {
        probes: true,
        ..Config::default()
    });
    world.line("0ms f1 subscribes roles=a");
    assert_eq!(world.master.next_probe(), None);
    world.line("0ms a1 registers cpus:4;mem:1024");
    for probe in 1..=21 {
        assert_eq!(world.master.next_probe(), Some(Duration::from_millis(50)));
        world.line(&format!("{}ms probe", probe * 50));
    }
    assert_eq!(world.master.next_probe(), None);
    world.line("5000ms f2 subscribes roles=b");
    assert!(world.out.contains("f1 <- rescind o1"), "{}", world.out);
}
