//! The scheduler's account of the results that agents keep, and of the leases that it must change. The results of a
//! run are one *group*. The account is rebuilt from the agents, and never stored. There is no I/O here, and time is an
//! argument.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::internal::results::{Group, ResultsRequest, ResultsResponse};
use proffer_proto::roles::is_within;
use proffer_units::format_bytes;
use tokio::time::Instant;

use crate::Millis;

/// The retention of results after their run, and after a scheduler has last renewed them.
pub(crate) const LEASE: Duration = Duration::from_secs(7 * 86_400);

/// A lease is changed if it is wrong by more than this.
const TOLERANCE: Duration = Duration::from_secs(3600);

/// An agent with results is asked this often. An agent waits for an hour before it releases results, so a lease that a wrong clock
/// has ended is renewed in time.
const LISTING_TTL: Duration = Duration::from_secs(900);

/// Other agents are asked this often, because they may have the logs of failed tasks by now.
const EMPTY_LISTING_TTL: Duration = Duration::from_secs(6 * 3600);

const LARGEST_MAX: usize = 3;

/// The name of a run's group. Agents store it, so its form is fixed.
pub(crate) fn group(run_id: &str, submitted_ms: Millis) -> String {
    format!("{run_id}@{submitted_ms}")
}

/// The job's name, the run's number and its time of submission.
pub(crate) fn parse_group(group: &str) -> Option<(&str, u64, Millis)> {
    let (id, submitted_ms) = group.split_once('@')?;
    let (name, number) = id.split_once('.')?;
    Some((name, number.parse().ok()?, submitted_ms.parse().ok()?))
}

fn run_id(group: &str) -> &str {
    group.split('@').next().unwrap_or(group)
}

/// The lease for a run that is in the history. It never ends by the scheduler's clock, which may be wrong: results are
/// released when their run leaves the history.
pub(crate) fn lease(now: Millis, finished_ms: Option<Millis>) -> Duration {
    let age = finished_ms.map_or(0, |finished| (now - finished).max(0).unsigned_abs());
    LEASE.saturating_sub(Duration::from_millis(age)).max(2 * TOLERANCE)
}

#[derive(Debug, Default)]
struct AgentResults {
    groups: BTreeMap<String, Group>,
    /// The roles whose tasks with outputs it refuses.
    full_roles: BTreeSet<String>,
    listed_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    agents: BTreeMap<String, AgentResults>,
    /// The sums over all agents.
    bytes_by_role: BTreeMap<String, u64>,
}

impl Ledger {
    /// Counts the results of a task that has just succeeded.
    pub(crate) fn add(&mut self, agent_id: &str, group: String, role: &str, bytes: u64) {
        let groups = &mut self.agents.entry(agent_id.to_owned()).or_default().groups;
        let group = groups.entry(group).or_default();
        (group.bytes, group.seconds) = (group.bytes + bytes, LEASE.as_secs());
        role.clone_into(&mut group.role);
        *self.bytes_by_role.entry(role.to_owned()).or_default() += bytes;
    }

    /// Records that an agent has refused a task for lack of room.
    pub(crate) fn mark_full(&mut self, agent_id: &str, role: &str) {
        let agent = self.agents.entry(agent_id.to_owned()).or_default();
        agent.full_roles.insert(role.to_owned());
    }

    /// Replaces the accounts of the agents that have responded, and forgets the agents that are not `known`.
    pub(crate) fn update(&mut self, now: Instant, known: &BTreeSet<String>, responses: Vec<(String, ResultsResponse)>) {
        self.agents.retain(|agent_id, _| known.contains(agent_id));
        for (agent_id, response) in responses {
            let agent = AgentResults {
                groups: response.groups,
                full_roles: response.full_roles,
                listed_at: Some(now),
            };
            self.agents.insert(agent_id, agent);
        }
        self.bytes_by_role.clear();
        for group in self.agents.values().flat_map(|agent| agent.groups.values()) {
            *self.bytes_by_role.entry(group.role.clone()).or_default() += group.bytes;
        }
    }

    /// For each agent in the account, the request that is due, if any. `lease` returns zero for an unknown group.
    pub(crate) fn requests(
        &self,
        now: Instant,
        lease: impl Fn(&str) -> Duration,
    ) -> BTreeMap<String, Option<ResultsRequest>> {
        let request = |agent: &AgentResults| {
            let age = agent.listed_at.map(|at| now.duration_since(at));
            let change = |(name, group): (&String, &Group)| {
                let left = Duration::from_secs(group.seconds).saturating_sub(age.unwrap_or_default());
                let is_wrong = match lease(name) {
                    Duration::ZERO => group.bytes > 0 || group.seconds > 0,
                    wanted => wanted.abs_diff(left) > TOLERANCE,
                };
                is_wrong.then(|| (name.clone(), lease(name).as_secs()))
            };
            let request = ResultsRequest {
                leases: agent.groups.iter().filter_map(change).collect(),
                roles: agent.full_roles.clone(),
                ..ResultsRequest::default()
            };
            let ttl = if agent.groups.is_empty() {
                EMPTY_LISTING_TTL
            } else {
                LISTING_TTL
            };
            (request != ResultsRequest::default() || age.is_none_or(|age| age >= ttl)).then_some(request)
        };
        self.agents
            .iter()
            .map(|(id, agent)| (id.clone(), request(agent)))
            .collect()
    }

    /// The ids of the agents that keep results of a group.
    pub(crate) fn holders(&self, group: &str) -> impl Iterator<Item = &String> {
        let holders = self
            .agents
            .iter()
            .filter(move |(_, agent)| agent.groups.contains_key(group));
        holders.map(|(id, _)| id)
    }

    /// The size of the results of a role and of the roles below it.
    pub(crate) fn bytes(&self, role: &str) -> u64 {
        let within = self.bytes_by_role.iter().filter(|(other, _)| is_within(other, role));
        within.map(|(_, bytes)| bytes).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes_by_role.is_empty()
    }

    /// The roles that some agent refuses, each with the ids of those agents.
    pub(crate) fn full_agents(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut roles: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (agent_id, agent) in &self.agents {
            for role in &agent.full_roles {
                roles.entry(role).or_default().insert(agent_id);
            }
        }
        roles
    }

    /// Advice on making room, with the role's largest runs.
    pub(crate) fn remedy(&self, role: &str) -> String {
        let mut runs: BTreeMap<&str, u64> = BTreeMap::new();
        let groups = self.agents.values().flat_map(|agent| &agent.groups);
        for (name, group) in groups.filter(|(_, group)| group.role == role && group.bytes > 0) {
            *runs.entry(run_id(name)).or_default() += group.bytes;
        }
        let mut runs: Vec<_> = runs.into_iter().collect();
        runs.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let largest = runs.iter().take(LARGEST_MAX);
        let largest: Vec<_> = largest
            .map(|(id, bytes)| format!("{id} has {}", format_bytes(*bytes)))
            .collect();
        let remedy = "`proffer job clean ID` deletes the results of a finished run";
        match largest.is_empty() {
            true => remedy.to_owned(),
            false => format!("{remedy} ({})", largest.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const DAY_MS: Millis = 86_400_000;

    fn listed(now: Instant, bytes: u64, left: Duration) -> Ledger {
        let group = Group {
            role: "a/sub".to_owned(),
            bytes,
            seconds: left.as_secs(),
        };
        let response = ResultsResponse {
            groups: [("run.1@5".to_owned(), group)].into(),
            ..ResultsResponse::default()
        };
        let mut ledger = Ledger::default();
        ledger.update(now, &["one".to_owned()].into(), vec![("one".to_owned(), response)]);
        ledger
    }

    /// The leases that are sent, or `None` if the agent is not called.
    fn sent(ledger: &Ledger, now: Instant, wanted: Duration) -> Option<Vec<u64>> {
        let request = ledger.requests(now, |_| wanted).remove("one").unwrap();
        request.map(|request| request.leases.into_values().collect())
    }

    #[test]
    fn a_lease_lasts_a_week_beyond_its_run_and_never_ends_by_the_clock() {
        assert_eq!(lease(30 * DAY_MS, None), LEASE);
        assert_eq!(lease(32 * DAY_MS, Some(30 * DAY_MS)), 5 * DAY);
        assert_eq!(lease(99 * DAY_MS, Some(30 * DAY_MS)), 2 * TOLERANCE);
        assert_eq!(lease(0, Some(30 * DAY_MS)), LEASE);
    }

    #[test]
    fn an_agent_is_called_when_a_lease_is_wrong_or_its_listing_is_old() {
        let now = Instant::now();
        let ledger = listed(now, 10, LEASE);
        assert_eq!(sent(&ledger, now, LEASE), None);
        assert_eq!(sent(&ledger, now + LISTING_TTL, LEASE), Some(vec![]));
        assert_eq!(sent(&ledger, now + DAY, LEASE), Some(vec![LEASE.as_secs()]));
        assert_eq!(sent(&ledger, now + DAY, 6 * DAY), Some(vec![]));
        assert_eq!(sent(&ledger, now, Duration::ZERO), Some(vec![0]));
        let released = listed(now, 0, Duration::ZERO);
        assert_eq!(sent(&released, now, Duration::ZERO), None);
        assert_eq!(sent(&released, now, LEASE), Some(vec![LEASE.as_secs()]));
    }

    #[test]
    fn results_count_for_their_role_and_its_ancestors_while_their_agent_is_known() {
        let mut ledger = listed(Instant::now(), 1024, LEASE);
        ledger.add("two", group("big.3", 9), "a/sub", 2048);
        ledger.add("two", group("secret.1", 9), "ab", 1);
        assert_eq!(
            ["a", "a/sub", "a/s", "ab"].map(|role| ledger.bytes(role)),
            [3072, 3072, 0, 1]
        );
        let remedy = ledger.remedy("a/sub");
        assert!(
            remedy.contains("(big.3 has 2") && remedy.contains(", run.1 has 1") && !remedy.contains("secret"),
            "{remedy}"
        );
        ledger.update(Instant::now(), &["one".to_owned()].into(), Vec::new());
        assert_eq!(ledger.bytes("a"), 1024);
    }
}
