//! The scheduler's account of the results that agents keep, and of the leases that it must change. The results of a
//! run are one *group*. The account is rebuilt from the agents, and never stored. There is no I/O here, and time is an
//! argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::internal::results::{Group, ResultsRequest, ResultsResponse};
use proffer_proto::roles::is_within;
use tokio::time::Instant;

use crate::Millis;
use crate::spec::RETENTION;

/// The retention of results after their run, and after a scheduler has last renewed them.
pub(crate) const LEASE: Duration = RETENTION;

/// A lease is changed if it is wrong by more than this.
const TOLERANCE: Duration = Duration::from_secs(3600);

/// An agent with results is asked this often. An agent waits for an hour before it releases results, so a lease that a wrong clock
/// has ended is renewed in time.
const LISTING_TTL: Duration = Duration::from_secs(900);

/// Other agents are asked this often, because they may have the logs of failed tasks by now.
const EMPTY_LISTING_TTL: Duration = Duration::from_secs(6 * 3600);

/// The bounds on one call to an agent. Later calls do the rest.
const LISTED_TASKS_MAX: usize = 20_000;
const CHANGES_MAX: usize = 4000;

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

/// The lease for a run that is in the history. It never ends by the scheduler's clock, which may be wrong: results are
/// released when their run leaves the history.
pub(crate) fn lease(now: Millis, finished_ms: Option<Millis>) -> Duration {
    let age = finished_ms.map_or(0, |finished| (now - finished).max(0).unsigned_abs());
    LEASE.saturating_sub(Duration::from_millis(age)).max(2 * TOLERANCE)
}

/// The state in which agents should keep a group.
#[derive(Debug, Default)]
pub(crate) struct Expectation {
    pub(crate) lease: Duration,
    /// True if a longer lease must stay as it is.
    pub(crate) is_minimum: bool,
    /// The number of tasks whose outputs agents may have.
    pub(crate) tasks: usize,
    pub(crate) revision: Revision,
}

/// The facts about a run whose change can make outputs obsolete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) key: u64,
    /// The checksum of the discarded attempts.
    pub(crate) discarded: u32,
    /// The number of outputs that a retry has yet to replace.
    pub(crate) superseded: usize,
    pub(crate) is_finished: bool,
    pub(crate) is_cleaned: bool,
}

#[derive(Debug, Default)]
struct AgentResults {
    groups: BTreeMap<String, Group>,
    listed_at: Option<Instant>,
    /// True if results were deleted outside a round, since the latest request was made.
    has_removals: bool,
    /// The groups that have changed since the latest request was made.
    changed: BTreeSet<String>,
    /// The revision of each group at which its tasks were compared with its run.
    compared: BTreeMap<String, Revision>,
    /// The same for the groups that the latest request lists.
    comparing: BTreeMap<String, Revision>,
    /// The ids of the tasks whose outputs it must delete.
    obsolete: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    agents: BTreeMap<String, AgentResults>,
    /// The sums over all agents.
    bytes_by_role: BTreeMap<String, u64>,
}

impl AgentResults {
    fn begin_request(&mut self, now: Instant, expect: impl Fn(&str) -> Expectation) -> Option<ResultsRequest> {
        let age = self.listed_at.map(|at| now.duration_since(at));
        let mut request = ResultsRequest {
            discard: self.obsolete.iter().take(CHANGES_MAX).cloned().collect(),
            ..ResultsRequest::default()
        };
        let mut listed_tasks = 0;
        self.comparing.clear();
        for (name, group) in &self.groups {
            let expected = expect(name);
            let left = Duration::from_secs(group.seconds).saturating_sub(age.unwrap_or_default());
            let is_wrong = match expected.lease {
                wanted if expected.is_minimum => wanted > left + TOLERANCE,
                Duration::ZERO => group.bytes > 0 || group.seconds > 0,
                wanted => wanted.abs_diff(left) > TOLERANCE,
            };
            if is_wrong && request.leases.len() < CHANGES_MAX {
                request.leases.insert(name.clone(), expected.lease.as_secs());
            }

            let has_room = listed_tasks < LISTED_TASKS_MAX && request.list.len() < CHANGES_MAX;
            if expected.tasks > 0 && has_room && self.compared.get(name) != Some(&expected.revision) {
                listed_tasks += expected.tasks;
                request.list.insert(name.clone());
                self.comparing.insert(name.clone(), expected.revision);
            }
        }

        let ttl = if self.groups.is_empty() {
            EMPTY_LISTING_TTL
        } else {
            LISTING_TTL
        };
        let is_stale = !std::mem::take(&mut self.changed).is_empty() || age.is_none_or(|age| age >= ttl);
        let has_removals = std::mem::take(&mut self.has_removals);
        (is_stale || has_removals || request != ResultsRequest::default()).then_some(request)
    }

    fn set_groups(&mut self, mut groups: BTreeMap<String, Group>, removed_bytes: u64) {
        // The response may lack the tasks that have succeeded meanwhile.
        for (name, counted) in self.changed.iter().filter_map(|name| self.groups.get_key_value(name)) {
            let group = groups.entry(name.clone()).or_insert_with(|| counted.clone());
            group.bytes = group.bytes.max(counted.bytes.saturating_sub(removed_bytes));
        }
        // An unexpected size may come from an attempt that succeeded while its agent was unreachable.
        let size = |groups: &BTreeMap<String, Group>, name: &String| groups.get(name).map(|group| group.bytes);
        self.compared
            .retain(|name, _| size(&groups, name) == size(&self.groups, name));
        self.comparing.retain(|name, _| groups.contains_key(name));
        self.compared.append(&mut self.comparing);
        self.groups = groups;
    }
}

impl Ledger {
    /// Counts the results of a task that has just finished.
    pub(crate) fn add(&mut self, agent_id: &str, group: String, role: &str, bytes: u64) {
        let agent = self.agents.entry(agent_id.to_owned()).or_default();
        agent.changed.insert(group.clone());
        let group = agent.groups.entry(group).or_default();
        group.bytes += bytes;
        group.seconds = LEASE.as_secs();
        role.clone_into(&mut group.role);
        *self.bytes_by_role.entry(role.to_owned()).or_default() += bytes;
    }

    /// Makes the next round call an agent on which results were deleted.
    pub(crate) fn record_removal(&mut self, agent_id: &str) {
        if let Some(agent) = self.agents.get_mut(agent_id) {
            agent.has_removals = true;
        }
    }

    /// Begins a round of calls. Returns the request that is due, if any, for each agent in the account.
    pub(crate) fn begin_round(
        &mut self,
        now: Instant,
        expect: impl Fn(&str) -> Expectation,
    ) -> BTreeMap<String, Option<ResultsRequest>> {
        let agents = self.agents.iter_mut();
        agents
            .map(|(id, agent)| (id.clone(), agent.begin_request(now, &expect)))
            .collect()
    }

    /// Replaces the accounts of the agents that have responded, and forgets the agents that are not `known`. `reconcile`
    /// gets an agent, a group and its tasks there, and returns the obsolete ones.
    ///
    /// Returns true if the next round is urgent, because it deletes outputs or finds those of a new agent.
    pub(crate) fn finish_round(
        &mut self,
        now: Instant,
        known: &BTreeSet<String>,
        responses: Vec<(String, ResultsResponse)>,
        mut reconcile: impl FnMut(&str, &str, Vec<String>) -> Vec<String>,
    ) -> bool {
        self.agents.retain(|agent_id, _| known.contains(agent_id));
        let mut is_urgent = false;
        for (agent_id, response) in responses {
            let agent = self.agents.entry(agent_id.clone()).or_default();
            agent.obsolete = agent.obsolete.iter().skip(CHANGES_MAX).cloned().collect();
            for (group, tasks) in response.tasks {
                agent.obsolete.extend(reconcile(&agent_id, &group, tasks));
            }
            let is_new = agent.listed_at.replace(now).is_none();
            is_urgent |= is_new || !agent.obsolete.is_empty() || agent.comparing.len() >= CHANGES_MAX;
            agent.set_groups(response.groups, response.removed_bytes);
        }

        self.bytes_by_role.clear();
        for group in self.agents.values().flat_map(|agent| agent.groups.values()) {
            *self.bytes_by_role.entry(group.role.clone()).or_default() += group.bytes;
        }
        is_urgent
    }

    /// Returns true unless it is known which tasks of a group an agent has.
    pub(crate) fn may_find(&self, agent_id: &str, group: &str) -> bool {
        self.agents.get(agent_id).is_none_or(|agent| {
            agent.listed_at.is_none() || agent.groups.contains_key(group) && !agent.compared.contains_key(group)
        })
    }

    /// Returns true if the agents have deleted all outputs of a group that are obsolete at a revision.
    pub(crate) fn is_settled(&self, group: &str, revision: Revision) -> bool {
        let mut holders = self.agents.values().filter(|agent| agent.groups.contains_key(group));
        holders.all(|agent| agent.compared.get(group) == Some(&revision) && agent.obsolete.is_empty())
    }

    /// The part of each group on each agent, with the group's name.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&String, &Group)> {
        self.agents.values().flat_map(|agent| &agent.groups)
    }

    pub(crate) fn holds(&self, agent_id: &str, group: &str) -> bool {
        self.agents
            .get(agent_id)
            .is_some_and(|agent| agent.groups.contains_key(group))
    }

    /// The ids of the agents that keep results of a group.
    pub(crate) fn holders(&self, group: &str) -> impl Iterator<Item = &String> {
        let holders = self
            .agents
            .iter()
            .filter(move |(_, agent)| agent.groups.contains_key(group));
        holders.map(|(id, _)| id)
    }

    pub(crate) fn bytes_by_role(&self) -> &BTreeMap<String, u64> {
        &self.bytes_by_role
    }

    /// The size of the results of a role and of the roles below it.
    pub(crate) fn bytes(&self, role: &str) -> u64 {
        let within = self.bytes_by_role.iter().filter(|(other, _)| is_within(other, role));
        within.map(|(_, bytes)| bytes).sum()
    }

    /// The size of each group of a role and of the roles below it.
    pub(crate) fn sizes(&self, role: &str) -> BTreeMap<&str, u64> {
        let mut sizes: BTreeMap<&str, u64> = BTreeMap::new();
        for (name, group) in self
            .groups()
            .filter(|(_, group)| is_within(&group.role, role) && group.bytes > 0)
        {
            *sizes.entry(name).or_default() += group.bytes;
        }
        sizes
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
        ledger.finish_round(
            now,
            &["one".to_owned()].into(),
            vec![("one".to_owned(), response)],
            |_, _, _| Vec::new(),
        );
        ledger
    }

    /// The leases that are sent, or `None` if the agent is not called.
    fn sent(ledger: &mut Ledger, now: Instant, lease: Duration) -> Option<Vec<u64>> {
        let expect = |_: &str| Expectation {
            lease,
            ..Expectation::default()
        };
        let request = ledger.begin_round(now, expect).remove("one").unwrap();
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
        let mut ledger = listed(now, 10, LEASE);
        assert_eq!(sent(&mut ledger, now, LEASE), None);
        assert_eq!(sent(&mut ledger, now + LISTING_TTL, LEASE), Some(vec![]));
        assert_eq!(sent(&mut ledger, now + DAY, LEASE), Some(vec![LEASE.as_secs()]));
        assert_eq!(sent(&mut ledger, now + DAY, 6 * DAY), Some(vec![]));
        assert_eq!(sent(&mut ledger, now, Duration::ZERO), Some(vec![0]));
        let mut released = listed(now, 0, Duration::ZERO);
        assert_eq!(sent(&mut released, now, Duration::ZERO), None);
        assert_eq!(sent(&mut released, now, LEASE), Some(vec![LEASE.as_secs()]));
    }

    #[test]
    fn a_minimum_never_shortens_a_lease() {
        let now = Instant::now();
        for (left, lease, is_sent) in [
            (LEASE, DAY, false),
            (DAY, Duration::ZERO, false),
            (TOLERANCE, DAY, true),
        ] {
            let requests = listed(now, 10, left).begin_round(now, |_| Expectation {
                lease,
                is_minimum: true,
                ..Expectation::default()
            });
            assert_eq!(requests["one"].is_some(), is_sent, "{left:?}");
        }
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
        assert_eq!(
            ledger.sizes("a"),
            BTreeMap::from([("big.3@9", 2048), ("run.1@5", 1024)])
        );
        ledger.finish_round(Instant::now(), &["one".to_owned()].into(), Vec::new(), |_, _, _| {
            Vec::new()
        });
        assert_eq!(ledger.bytes("a"), 1024);
    }
}
