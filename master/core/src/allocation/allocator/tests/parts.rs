//! Unit tests of the allocator's data structures.

use super::super::bitset::BitSet;
use super::super::offer_filters::OfferFilters;
use super::super::resource_vector::{ResourceKinds, ResourceVector};
use super::super::role_tree::RoleTree;
use super::super::{HierarchicalAllocator, Policy, Slot};
use super::{agent, framework_role, preferences, put_agent, resources};
use crate::state::time::Timestamp;

#[test]
fn an_idle_allocation_looks_at_nothing() {
    let mut allocator = HierarchicalAllocator::default();
    for index in 0..100 {
        put_agent(&mut allocator, index, "cpus:1;mem:64");
        allocator.put_framework_role(framework_role(index), preferences("*"));
    }
    let mut decisions = Vec::new();
    allocator.allocate(&mut decisions);
    assert!(decisions.is_empty());
    assert_eq!(allocator.pending_visits(), 0);
    allocator.set_framework_role_active(framework_role(7), true);
    assert_eq!(allocator.pending_visits(), 100);
    allocator.allocate(&mut decisions);
    assert_eq!(decisions.len(), 100);
    for decision in decisions.drain(..) {
        allocator.credit(decision.framework_role, &decision.resources);
        allocator.set_free(decision.agent, decision.resources.clone());
        allocator.add_filter(
            decision.framework_role,
            decision.agent,
            decision.resources,
            Timestamp(1000),
        );
    }
    assert_eq!(allocator.pending_visits(), 100);
    allocator.allocate(&mut decisions);
    allocator.expire(Timestamp(999));
    assert_eq!((decisions.len(), allocator.pending_visits()), (0, 0));
    allocator.set_free(agent(3), resources("cpus:0.5;mem:64"));
    assert_eq!(allocator.pending_visits(), 0, "what shrank is no news");
    allocator.expire(Timestamp(1000));
    assert_eq!(allocator.pending_visits(), 100);
}

#[test]
fn a_share_is_that_of_the_dominant_resource() {
    let mut kinds = ResourceKinds::default();
    let mut amounts = |text: &str| kinds.sum(&resources(text), |_| true);
    let total = amounts("cpus:10;mem:1000");
    let mut share = |text: &str| amounts(text).dominant_share(&total);
    assert_eq!(share("cpus:5;mem:100"), 1 << 31);
    assert_eq!(share("cpus:1;mem:500"), 1 << 31);
    assert_eq!(share("disk:5;x:7;y:8"), 0);
    assert_eq!(share("cpus:20"), 2 << 32);
    assert_eq!(share("mem:2000000000"), 2_000_000_000 * (1 << 32) / 1000);
}

#[test]
fn what_is_added_to_amounts_can_be_taken_away() {
    let mut kinds = ResourceKinds::default();
    let mut sum = kinds.sum(&resources("cpus:1.5;mem:32;ports:[1-2];a:1;b:2;c:{x,y,z}"), |_| true);
    sum.add(&kinds.sum(&resources("cpus(eng):0.5;c:{u}"), |_| true));
    let named: Vec<_> = sum
        .iter()
        .map(|(kind, amount)| (kinds.name(kind).to_owned(), amount))
        .collect();
    let expected = [
        ("cpus", 2000),
        ("mem", 32_000),
        ("ports", 2000),
        ("a", 1000),
        ("b", 2000),
        ("c", 4000),
    ];
    assert_eq!(named, expected.map(|(name, amount)| (name.to_owned(), amount)));
    let part = kinds.sum(&resources("cpus:2;c:{w}"), |_| true);
    assert!(sum.contains(&part) && !part.contains(&sum));
    assert_eq!(sum.elementwise_min(&part), part);
    sum.subtract(&kinds.sum(&resources("cpus:2;a:1;b:2;c:{x,y,z,u};mem:64;ports:[5-9]"), |_| true));
    assert!(sum.is_zero());
    assert_eq!(sum, ResourceVector::default());
}

#[test]
fn bits_are_a_set() {
    let mut bits = BitSet::default();
    for index in [3, 64, 3, 1000] {
        bits.insert(index);
    }
    bits.remove(5000);
    assert_eq!(bits.iter().collect::<Vec<_>>(), [3, 64, 1000]);
    assert_eq!((bits.len(), bits.contains(64), bits.contains(65)), (3, true, false));
    let mut other = BitSet::default();
    other.extend(&bits);
    other.set(3, false);
    assert_eq!(other.iter().collect::<Vec<_>>(), [64, 1000]);
    other.clear();
    assert!(other.is_empty());
}

#[test]
fn empty_roles_are_forgotten() {
    let mut roles = RoleTree::new(Policy::Drf);
    let mut kinds = ResourceKinds::default();
    let cpu = kinds.sum(&resources("cpus:1"), |_| true);
    let any: BitSet = {
        let mut any = BitSet::default();
        any.insert(1);
        any.insert(2);
        any
    };
    roles.insert(framework_role(1), "a/b");
    roles.insert(framework_role(2), "a");
    roles.charge(framework_role(1), &cpu, &cpu);
    assert!(roles.set_active(framework_role(1), true));
    assert!(!roles.set_active(framework_role(1), true));
    assert_eq!(roles.find_by_rank(&any, 2, |_| true), Some(framework_role(1)));
    assert_eq!(roles.find_by_rank(&any, 2, |_| false), None);
    roles.credit(framework_role(1), &cpu, &cpu);
    roles.remove(framework_role(1));
    assert_eq!(roles.find_by_rank(&any, 2, |_| true), None);
    roles.check().expect("consistent");
    roles.remove(framework_role(2));
    roles.check().expect("consistent");
    assert_eq!(roles.len(), 1, "only the root is left");
    roles.set_weight("a/b", Some(2000));
    roles.set_quota("c", Some((cpu.clone(), vec![(0, 1)])));
    roles.reserve("d/e", &cpu);
    assert_eq!(roles.len(), 6);
    roles.set_weight("a/b", None);
    roles.set_weight("z", None);
    roles.set_quota("c", None);
    roles.set_quota("z", None);
    roles.unreserve("d/e", &cpu);
    roles.check().expect("consistent");
    assert_eq!(roles.len(), 1, "only the root is left");
}

#[test]
fn few_candidates_come_in_the_order_of_a_walk() {
    let mut roles = RoleTree::new(Policy::Drf);
    let mut kinds = ResourceKinds::default();
    let mut all = BitSet::default();
    roles.set_total(kinds.sum(&resources("cpus:1000"), |_| true));
    for index in 0..400u32 {
        let role = ["a", "a/b", "c/d/e", "f"][index as usize % 4];
        roles.insert(framework_role(index), role);
        roles.set_active(framework_role(index), true);
        let held = kinds.sum(&resources(&format!("cpus:{}", index * 7919 % 50 + 1)), |_| true);
        roles.charge(framework_role(index), &held, &held);
        all.insert(index as usize);
    }
    let order = |candidates: &BitSet, count| {
        let mut met = Vec::new();
        roles.find_by_rank(candidates, count, |framework_role| {
            met.push(framework_role);
            false
        });
        met
    };
    let walked = order(&all, all.len());
    assert_eq!(walked.len(), 400);
    for begin in 0..40 {
        let mut few = BitSet::default();
        (0..10).for_each(|step| few.insert((begin * 13 + step * 37) % 400));
        let expected: Vec<_> = walked
            .iter()
            .copied()
            .filter(|framework_role| few.contains(framework_role.index()))
            .collect();
        assert_eq!(order(&few, few.len()), expected);
    }
}

#[test]
fn refusals_end_in_order_and_are_bounded() {
    let mut filters = OfferFilters::default();
    let refused =
        |filters: &OfferFilters, text: &str| filters.is_filtered(framework_role(1), agent(1), &resources(text));
    filters.add_filter(framework_role(1), agent(1), resources("cpus:2;mem:64"), Timestamp(10));
    filters.add_filter(framework_role(1), agent(1), resources("cpus:1"), Timestamp(20));
    // The previous filter covers this one and lasts longer.
    filters.add_filter(framework_role(1), agent(1), resources("cpus:1"), Timestamp(15));
    assert!(refused(&filters, "cpus:2"));
    assert!(!refused(&filters, "cpus:3"));
    assert!(!filters.is_filtered(framework_role(2), agent(1), &resources("cpus:1")));
    assert!(!filters.is_filtered(framework_role(1), agent(2), &resources("cpus:1")));
    assert_eq!(filters.next_expiry(), Some(Timestamp(10)));
    assert_eq!(filters.expire(Timestamp(9)), []);
    assert_eq!(filters.expire(Timestamp(10)), [agent(1)]);
    filters.check().expect("consistent");
    assert!(!refused(&filters, "cpus:2"));
    assert!(refused(&filters, "cpus:1"));
    for count in 1..=100u64 {
        filters.add_filter(
            framework_role(1),
            agent(1),
            resources(&format!("x{count}:1")),
            Timestamp(100 + count),
        );
    }
    assert_eq!(filters.len(), 8);
    assert!(!refused(&filters, "x1:1"), "the one that ends first made room");
    assert!(refused(&filters, "x100:1"));
    assert_eq!(filters.remove_framework_role(framework_role(1)), [agent(1)]);
    assert_eq!((filters.next_expiry(), filters.len()), (None, 0));
    for count in 1..=100u64 {
        let larger = format!("cpus:{count}");
        filters.add_filter(framework_role(1), agent(1), resources(&larger), Timestamp(1000 + count));
    }
    assert_eq!(filters.len(), 1, "what covers the others replaces them");
}
