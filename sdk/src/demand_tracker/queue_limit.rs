//! The choice of requests, if a demand has more than one REQUEST can carry.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use proffer_proto::demand::REQUESTS_MAX;
use proffer_proto::{json, roles};

use super::TaskRequest;

/// Divides the requests among the teams, and each team's among its roles. Shortens the longest queues accordingly, and
/// adds their roles to `any_offers`. Each keeps its order: one half is its head, and the other half is the likeliest to
/// start before the head. These are the first requests for other agents or of other sizes, and then the shortest.
pub(super) fn cut(requests: &mut Vec<TaskRequest>, any_offers: &mut BTreeSet<String>) {
    let mut queues: BTreeMap<&String, Vec<usize>> = any_offers.iter().map(|role| (role, Vec::new())).collect();
    for (position, request) in requests.iter().enumerate() {
        queues.entry(&request.size.role).or_default().push(position);
    }
    let mut teams: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (&role, queue) in &queues {
        teams.entry(roles::team(role)).or_default().push(queue.len());
    }
    // Each role may need one more request to ask for any offers.
    let available = REQUESTS_MAX.saturating_sub(queues.len());
    let per_team = length_max(teams.values().map(|lengths| lengths.iter().sum()).collect(), available);
    let lengths = teams
        .into_iter()
        .map(|(team, lengths)| (team, length_max(lengths, per_team)));
    let lengths = BTreeMap::from_iter(lengths);
    let mut dropped = BTreeSet::new();
    for (role, queue) in &queues {
        let length = lengths[roles::team(role)];
        if queue.len() <= length {
            continue;
        }
        let mut agent_sets = HashSet::new();
        let mut kinds = HashSet::new();
        let mut ranked = Vec::new();
        for position in queue {
            let request = &requests[*position];
            let agent_set = (
                request.options.constraints.as_ref().map(json::encode),
                request.options.gang,
            );
            let repeats_agents = !agent_sets.insert(agent_set.clone());
            let repeats_kind = !kinds.insert((agent_set, &request.size, members(request), &request.options.workload));
            ranked.push((repeats_agents, repeats_kind, cpu_time(request), *position));
        }
        let tail = &mut ranked[length.div_ceil(2)..];
        tail.sort_unstable();
        dropped.extend(tail[length / 2..].iter().map(|(.., position)| *position));
    }
    for (position, request) in std::mem::take(requests).into_iter().enumerate() {
        if dropped.contains(&position) {
            any_offers.insert(request.size.role);
        } else {
            requests.push(request);
        }
    }
}

/// Returns the longest queue with which all fit into `remaining` requests.
fn length_max(mut lengths: Vec<usize>, mut remaining: usize) -> usize {
    lengths.sort_unstable();
    for (position, length) in lengths.iter().enumerate() {
        let share = remaining / (lengths.len() - position);
        if *length > share {
            return share;
        }
        remaining -= length;
    }
    usize::MAX
}

/// Returns the number of tasks that start together.
fn members(request: &TaskRequest) -> u32 {
    if request.options.gang { request.count } else { 1 }
}

/// Returns a measure of the most CPU time that one start of the request can take.
fn cpu_time(request: &TaskRequest) -> u128 {
    let cpus = request.size.scalars.get("cpus").copied();
    let width = u128::from(cpus.unwrap_or(1)) * u128::from(members(request));
    width.saturating_mul(request.options.time_limit.unwrap_or(Duration::MAX).as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offers::TaskShape;
    use crate::{Demand, RequestOptions};

    #[test]
    fn short_queues_leave_their_share_of_the_requests_to_long_ones() {
        assert_eq!(length_max(vec![500, 10], 510), usize::MAX);
        assert_eq!(length_max(vec![1000, 9, 1000], 509), 250);
    }

    #[test]
    fn a_team_gets_no_more_requests_with_more_roles() {
        let mut demand = Demand::new();
        let roles = BTreeSet::from_iter((0..100).map(|child| format!("b/{child}")).chain(["a".to_owned()]));
        for role in &roles {
            for cpus in 1..=100 {
                demand.add(role, &TaskShape::default().cpus(f64::from(cpus)), 1);
            }
        }
        let kept = demand.for_master(&roles);
        assert_eq!(
            kept.requests.iter().filter(|request| request.size.role == "a").count(),
            100
        );
        assert!(kept.requests.len() + kept.any_offers.len() <= REQUESTS_MAX);
    }

    #[test]
    fn a_request_that_differs_survives_behind_thousands_of_smaller_ones() {
        let small = TaskShape::default().cpus(1.0);
        let mut elsewhere = small.clone();
        elsewhere
            .constraints
            .push(crate::offers::Constraint::Equals("rack".into(), "b".into()));
        for (shape, is_gang) in [
            (small.clone(), true),
            (small.clone().mem(9000.0), false),
            (elsewhere, false),
        ] {
            let mut demand = Demand::new();
            let mut options = RequestOptions::default();
            for number in 0..3000 {
                options.id = Some(number.to_string());
                demand.add_with("a", &small, 1, options.clone());
            }
            options.id = Some("last".to_owned());
            options.gang = is_gang;
            demand.add_with("a", &shape, 2, options);
            assert_eq!(
                demand.for_master(&["a".to_owned()].into()).requests.last(),
                demand.requests.last()
            );
        }
    }

    #[test]
    fn a_long_queue_keeps_its_head_and_the_requests_that_can_backfill() {
        let mut demand = Demand::new();
        for number in 0..1000 {
            let mut options = RequestOptions::default();
            options.id = Some(number.to_string());
            options.time_limit = (number == 900).then_some(Duration::from_secs(5));
            demand.add_with("a", &TaskShape::default().cpus(1.0), 1, options);
        }
        let kept = demand.for_master(&["a".to_owned()].into());
        let ids = kept.requests.iter().filter_map(|request| request.options.id.clone());
        let expected = (0..REQUESTS_MAX - 2).chain([900]).map(|number| number.to_string());
        assert_eq!(Vec::from_iter(ids), Vec::from_iter(expected));
        assert!(kept.any_offers.contains("a"));
    }
}
