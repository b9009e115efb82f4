//! Why a job finds no places: what stands in the way on each agent that offers something.

use std::collections::BTreeMap;

use proffer_sdk::offers::Placement;
use proffer_sdk::proto::v1::Offer;
use proffer_sdk::unschedulable::{Obstacle, Summary};

use super::record::Millis;
use super::spec::JobSpec;

/// For how long a reason is told after the last offer that it was taken from.
const KNOWN_MS: Millis = 15_000;
/// After so long without any offer that is the reason.
const NOTHING_MS: Millis = 2_000;

/// What is wanted, and what was found of it.
#[derive(Debug)]
pub struct Search<'a> {
    /// The job.
    pub spec: &'a JobSpec,
    /// The role whose offers count.
    pub role: &'a str,
    /// How many workers need a place.
    pub wanted: usize,
    /// The places that there are, which are too few.
    pub found: &'a [Placement],
}

/// Why a job waits, as it was last found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    text: Option<String>,
    at: Millis,
}

/// What an agent has left.
#[derive(Debug, Default)]
struct Room {
    cpus: f64,
    mem: f64,
    ports: u64,
}

impl Shortfall {
    /// What is known now, of the offers that there are and of what was known before.
    pub fn now<'a>(
        now: Millis,
        known: Option<Self>,
        search: &Search<'_>,
        offers: impl Iterator<Item = &'a Offer>,
        is_silent: impl Fn(&str) -> bool,
    ) -> Self {
        let rooms = rooms(search, offers);
        if !rooms.is_empty() {
            let text = Some(explain(search, &rooms, is_silent));
            return Self { text, at: now };
        }
        let Self { text, at } = known.unwrap_or(Self { text: None, at: now });
        // Offers that were refused come again after a moment.
        let known_ms = if text.is_some() { KNOWN_MS } else { NOTHING_MS };
        let nothing = || {
            let (missing, role) = (missing(search), search.role);
            format!("{missing}: no agent offers anything to the role `{role}`")
        };
        let text = if now.saturating_sub(at) < known_ms {
            text
        } else {
            Some(nothing())
        };
        Self { text, at }
    }

    /// A reason that does not depend on offers.
    pub(super) fn because(now: Millis, text: String) -> Self {
        let text = Some(text);
        Self { text, at: now }
    }

    /// For people; none before something was found out.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }
}

fn rooms<'a>(search: &Search<'_>, offers: impl Iterator<Item = &'a Offer>) -> BTreeMap<&'a str, Room> {
    let mut rooms: BTreeMap<&str, Room> = BTreeMap::new();
    for offer in offers {
        let role = offer.allocation_info.as_ref().and_then(|info| info.role.as_deref());
        if role != Some(search.role) {
            continue;
        }
        let room = rooms.entry(&offer.agent_id.value).or_default();
        for resource in offer.resources.iter().filter(|resource| resource.revocable.is_none()) {
            let amount = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
            let ranges = resource.ranges.iter().flat_map(|ranges| &ranges.range);
            match resource.name.as_str() {
                "cpus" => room.cpus += amount,
                "mem" => room.mem += amount,
                "ports" => {
                    room.ports += ranges
                        .map(|range| (range.end + 1).saturating_sub(range.begin))
                        .sum::<u64>()
                }
                _ => {}
            }
        }
    }
    for place in search.found {
        if let Some(room) = rooms.get_mut(place.agent_id.value.as_str()) {
            room.cpus -= search.spec.cpus;
            room.mem -= search.spec.mem;
            room.ports = room.ports.saturating_sub(1);
        }
    }
    rooms
}

/// Each agent counts once, for the first thing that is in the way.
fn explain(search: &Search<'_>, rooms: &BTreeMap<&str, Room>, is_silent: impl Fn(&str) -> bool) -> String {
    // What floats add by themselves is far below this.
    let lacks = |free: f64, wanted: f64| free + 1e-6 < wanted;
    let (cpus, mem) = (search.spec.cpus, search.spec.mem);
    let mut summary = Summary::default();
    for (agent_id, room) in rooms {
        match () {
            () if is_silent(agent_id) => summary.add(Obstacle::Unavailable("excluded as recently unresponsive")),
            () if lacks(room.cpus, cpus) => summary.add_shortage("cpus", cpus, room.cpus),
            () if lacks(room.mem, mem) => summary.add_shortage("mem", mem, room.mem),
            () if room.ports == 0 => summary.add(Obstacle::Rule {
                singular: "has no port free".to_owned(),
                plural: "have no port free".to_owned(),
            }),
            () => {}
        }
    }
    let agents = counted(rooms.len(), "agent");
    let reasons: String = summary.reasons().map(|reason| format!(", {reason}")).collect();
    format!("{}: {agents}{reasons}", missing(search))
}

fn missing(search: &Search<'_>) -> String {
    let missing = search.wanted.saturating_sub(search.found.len());
    match search.found.is_empty() {
        true => counted(missing, "worker"),
        false => format!("{missing} of {}", counted(search.wanted, "worker")),
    }
}

fn counted(count: usize, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {what}{plural}")
}

#[cfg(test)]
mod tests {
    use proffer_sdk::testing::offer;

    use super::*;

    fn told(spec: &str, found: &[Placement], offers: &[Offer]) -> String {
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
    fn each_agent_is_counted_for_what_is_in_the_way_there() {
        let offers = [
            offer("o1", "a1", 4.0, 4_096.0, 31_000..=31_009),
            offer("o2", "a2", 2.0, 4_096.0, 31_000..=31_009),
            offer("o3", "a3", 0.5, 4_096.0, 31_000..=31_009),
            offer("o4", "quiet", 64.0, 4_096.0, 31_000..=31_009),
        ];
        assert_eq!(
            told("workers: 3, cpus: 6", &[], &offers),
            "3 workers: 4 agents, 3 have less than 6 cpus free (largest 4), 1 is excluded as recently unresponsive"
        );
        assert_eq!(
            told("cpus: 1, mem: 8192", &[], &offers[1..3]),
            "1 worker: 2 agents, 1 has less than 1 cpus free (largest 0.5), 1 has less than 8192 MiB of memory free (largest 4096)"
        );
        let place = Placement {
            offer_ids: Vec::new(),
            agent_id: "a1".into(),
            hostname: "a1".to_owned(),
            resources: Vec::new(),
            ports: vec![31_000],
        };
        assert_eq!(
            told("workers: 2, cpus: 3", &[place], &offers[..2]),
            "1 of 2 workers: 2 agents, 2 have less than 3 cpus free (largest 2)"
        );
    }

    #[test]
    fn what_was_found_is_told_until_no_offer_has_come_for_long() {
        let spec = JobSpec::from_yaml("{name: x, program: [x], cpus: 6}").unwrap();
        let search = Search {
            spec: &spec,
            role: "*",
            wanted: 1,
            found: &[],
        };
        let offers = [offer("o1", "a1", 4.0, 4_096.0, 31_000..=31_009)];
        let find = |now, known, offers: &[Offer]| Shortfall::now(now, known, &search, offers.iter(), |_| false);
        let first = find(0, None, &offers);
        let small = Some("1 worker: 1 agent, 1 has less than 6 cpus free (largest 4)");
        assert_eq!(first.text(), small);
        assert_eq!(find(KNOWN_MS - 1, Some(first.clone()), &[]).text(), small);
        let later = find(KNOWN_MS, Some(first), &[]);
        let nothing = Some("1 worker: no agent offers anything to the role `*`");
        assert_eq!(later.text(), nothing);
        assert_eq!(find(KNOWN_MS + 1, Some(later), &offers).text(), small);
        let begun = find(0, None, &[]);
        assert_eq!(begun.text(), None);
        assert_eq!(find(NOTHING_MS, Some(begun), &[]).text(), nothing);
    }
}
