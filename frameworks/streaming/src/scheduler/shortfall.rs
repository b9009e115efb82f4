//! The former explanation of a job's wait, from offers. The scheduler uses [`proffer_sdk::wait_reason`].

#![allow(deprecated)]

use std::collections::BTreeMap;

use proffer_sdk::offers::Placement;
use proffer_sdk::proto::v1::Offer;
use proffer_sdk::unschedulable::{Obstacle, Summary};

use super::record::Millis;
use super::spec::JobSpec;

/// The time for which a reason stays valid after the last offer.
const REASON_TTL_MS: Millis = 15_000;
/// If no offer arrives for this long, the lack of offers is reported as the reason.
const NO_OFFERS_AFTER_MS: Millis = 2_000;

/// A failed search for placements.
#[derive(Debug)]
#[deprecated(note = "use `proffer_sdk::wait_reason`")]
pub struct Search<'a> {
    /// The job.
    pub spec: &'a JobSpec,
    /// The role whose offers were searched.
    pub role: &'a str,
    /// The number of workers to place.
    pub wanted: usize,
    /// The placements that were found.
    pub found: &'a [Placement],
}

/// The latest reason why a job cannot be placed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(note = "use `proffer_sdk::wait_reason`")]
pub struct Shortfall {
    text: Option<String>,
    at: Millis,
}

#[derive(Debug, Default)]
struct FreeResources {
    cpus: f64,
    mem: f64,
    ports: u64,
}

impl Shortfall {
    /// Computes the reason from the current offers. Without offers, the `previous` reason is kept for a while.
    /// `is_silent` returns true for an unresponsive agent.
    pub fn now<'a>(
        now: Millis,
        previous: Option<Self>,
        search: &Search<'_>,
        offers: impl Iterator<Item = &'a Offer>,
        is_silent: impl Fn(&str) -> bool,
    ) -> Self {
        let free_by_agent = free_by_agent(search, offers);
        if !free_by_agent.is_empty() {
            let text = Some(explain(search, &free_by_agent, is_silent));
            return Self { text, at: now };
        }
        let Self { text, at } = previous.unwrap_or(Self { text: None, at: now });
        // There are no offers now. Keep the previous reason for a while, because declined offers return shortly.
        let valid_ms = if text.is_some() {
            REASON_TTL_MS
        } else {
            NO_OFFERS_AFTER_MS
        };
        let no_offers = || {
            let (missing, role) = (describe_missing(search), search.role);
            format!("{missing}: no agent offers resources to the role `{role}`")
        };
        let text = if now.saturating_sub(at) < valid_ms {
            text
        } else {
            Some(no_offers())
        };
        Self { text, at }
    }

    /// The reason, once there is one.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }
}

fn free_by_agent<'a>(search: &Search<'_>, offers: impl Iterator<Item = &'a Offer>) -> BTreeMap<&'a str, FreeResources> {
    let mut free_by_agent: BTreeMap<&str, FreeResources> = BTreeMap::new();
    for offer in offers {
        let role = offer.allocation_info.as_ref().and_then(|info| info.role.as_deref());
        if role != Some(search.role) {
            continue;
        }
        let capacity = free_by_agent.entry(&offer.agent_id.value).or_default();
        for resource in offer.resources.iter().filter(|resource| resource.revocable.is_none()) {
            let amount = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
            match resource.name.as_str() {
                "cpus" => capacity.cpus += amount,
                "mem" => capacity.mem += amount,
                "ports" => capacity.ports += proffer_sdk::offers::ports([resource]).len(),
                _ => {}
            }
        }
    }
    for placement in search.found {
        if let Some(capacity) = free_by_agent.get_mut(placement.agent_id.value.as_str()) {
            capacity.cpus -= search.spec.cpus;
            capacity.mem -= search.spec.mem;
            capacity.ports = capacity.ports.saturating_sub(1);
        }
    }
    free_by_agent
}

/// Counts each agent under its first obstacle.
fn explain(
    search: &Search<'_>,
    free_by_agent: &BTreeMap<&str, FreeResources>,
    is_silent: impl Fn(&str) -> bool,
) -> String {
    // The margin absorbs floating-point error.
    let lacks = |free: f64, wanted: f64| free + 1e-6 < wanted;
    let (cpus, mem) = (search.spec.cpus, search.spec.mem);
    let mut summary = Summary::default();
    for (agent_id, capacity) in free_by_agent {
        match () {
            () if is_silent(agent_id) => summary.add(Obstacle::Unavailable("excluded as recently unresponsive")),
            () if lacks(capacity.cpus, cpus) => summary.add_shortage("cpus", cpus, capacity.cpus),
            () if lacks(capacity.mem, mem) => summary.add_shortage("mem", mem, capacity.mem),
            () if capacity.ports == 0 => summary.add(Obstacle::Rule {
                singular: "has no port free".to_owned(),
                plural: "have no port free".to_owned(),
            }),
            () => {}
        }
    }
    let agents = counted(free_by_agent.len(), "agent");
    let reasons: String = summary.reasons().map(|reason| format!(", {reason}")).collect();
    format!("{}: {agents}{reasons}", describe_missing(search))
}

fn describe_missing(search: &Search<'_>) -> String {
    let missing = search.wanted.saturating_sub(search.found.len());
    match search.found.is_empty() {
        true => counted(missing, "worker"),
        false => format!("{missing} of {}", counted(search.wanted, "worker")),
    }
}

fn counted(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use proffer_sdk::testing::offer;

    use super::*;

    fn explained(spec: &str, found: &[Placement], offers: &[Offer]) -> String {
        let spec = JobSpec::from_yaml(&format!("{{name: x, program: [x], {spec}}}")).unwrap();
        let search = Search {
            spec: &spec,
            role: "*",
            wanted: spec.workers,
            found,
        };
        let shortfall = Shortfall::now(0, None, &search, offers.iter(), |agent| agent == "quiet");
        shortfall.text.unwrap()
    }

    #[test]
    fn agents_are_counted_by_obstacle() {
        let offers = [
            offer("o1", "a1", 4.0, 4_096.0, 31_000..=31_009),
            offer("o2", "a2", 2.0, 4_096.0, 31_000..=31_009),
            offer("o3", "a3", 0.5, 4_096.0, 31_000..=31_009),
            offer("o4", "quiet", 64.0, 4_096.0, 31_000..=31_009),
        ];
        assert_eq!(
            explained("workers: 3, cpus: 6", &[], &offers),
            "3 workers: 4 agents, 3 have less than 6 cpus free (largest 4), 1 is excluded as recently unresponsive"
        );
        assert_eq!(
            explained("cpus: 1, mem: 8192", &[], &offers[1..3]),
            "1 worker: 2 agents, 1 has less than 1 cpus free (largest 0.5), 1 has less than 8192 MiB of memory free (largest 4096)"
        );
        let placement = Placement {
            offer_ids: Vec::new(),
            agent_id: "a1".into(),
            hostname: "a1".to_owned(),
            resources: Vec::new(),
            ports: vec![31_000],
        };
        assert_eq!(
            explained("workers: 2, cpus: 3", &[placement], &offers[..2]),
            "1 of 2 workers: 2 agents, 2 have less than 3 cpus free (largest 2)"
        );
    }

    #[test]
    fn obstacles_expire_without_new_offers() {
        let spec = JobSpec::from_yaml("{name: x, program: [x], cpus: 6}").unwrap();
        let search = Search {
            spec: &spec,
            role: "*",
            wanted: 1,
            found: &[],
        };
        let offers = [offer("o1", "a1", 4.0, 4_096.0, 31_000..=31_009)];
        let find = |now, previous, offers: &[Offer]| Shortfall::now(now, previous, &search, offers.iter(), |_| false);
        let first = find(0, None, &offers);
        let small = Some("1 worker: 1 agent, 1 has less than 6 cpus free (largest 4)");
        assert_eq!(first.text(), small);
        assert_eq!(find(REASON_TTL_MS - 1, Some(first.clone()), &[]).text(), small);
        let later = find(REASON_TTL_MS, Some(first), &[]);
        let no_offers = Some("1 worker: no agent offers resources to the role `*`");
        assert_eq!(later.text(), no_offers);
        assert_eq!(find(REASON_TTL_MS + 1, Some(later), &offers).text(), small);
        let begun = find(0, None, &[]);
        assert_eq!(begun.text(), None);
        assert_eq!(find(NO_OFFERS_AFTER_MS, Some(begun), &[]).text(), no_offers);
    }
}
