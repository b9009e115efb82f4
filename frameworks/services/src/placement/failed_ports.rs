//! Avoidance of host ports on which instances have failed.
//!
//! The masters consider a port free if no task has it, but another program on the host may still use it. Without this
//! list, every restart would get the same lowest free port and fail again.

use std::collections::{BTreeSet, HashMap};

use proffer_proto::v1::{Offer, value};

use crate::agent_metadata::PortAssignment;
use crate::plan::Millis;

/// The time for which a port is avoided after a failure.
const AVOID_DURATION: Millis = 10 * 60_000;

/// The maximum number of avoided ports on each agent.
const PORTS_MAX: usize = 64;

/// The ports of recently failed instances, by agent.
#[derive(Debug, Default)]
pub struct FailedPorts {
    agents: HashMap<String, Vec<(u16, Millis)>>,
}

impl FailedPorts {
    /// Records the ports of a failed instance.
    pub fn record(&mut self, now: Millis, agent_id: &str, ports: &[PortAssignment]) {
        if ports.is_empty() {
            return;
        }
        self.agents.retain(|_, failures| {
            failures.retain(|(_, failed_at)| now < failed_at + AVOID_DURATION);
            !failures.is_empty()
        });
        let failures = self.agents.entry(agent_id.to_owned()).or_default();
        failures.retain(|(number, _)| ports.iter().all(|port| port.port != *number));
        failures.extend(ports.iter().map(|port| (port.port, now)));
        let surplus = failures.len().saturating_sub(PORTS_MAX);
        failures.drain(..surplus);
    }

    /// Returns true if no port is avoided.
    pub fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Returns a copy of the offer without the failed ports. At most half of the offer's ports are removed, the most
    /// recently failed first. `fixed_ports` has the ports that services request by number, which are never removed.
    pub fn remove_from(&self, now: Millis, offer: &Offer, fixed_ports: &BTreeSet<u16>) -> Offer {
        let mut offer = offer.clone();
        let Some(failures) = self.agents.get(&offer.agent_id.value) else {
            return offer;
        };
        let failures = failures
            .iter()
            .rev()
            .filter(|(_, failed_at)| now < failed_at + AVOID_DURATION);
        let failures = failures
            .map(|(port, _)| *port)
            .filter(|port| !fixed_ports.contains(port));
        let mut ranges: Vec<&mut Vec<value::Range>> = offer
            .resources
            .iter_mut()
            .filter(|resource| resource.name == "ports")
            .filter_map(|resource| resource.ranges.as_mut())
            .map(|ranges| &mut ranges.range)
            .collect();
        let all = ranges.iter().flat_map(|ranges| ranges.iter());
        let all: u64 = all.map(|range| range.end.saturating_sub(range.begin) + 1).sum();
        for port in failures.take(usize::try_from(all / 2).unwrap_or(usize::MAX)) {
            ranges.iter_mut().for_each(|ranges| remove_port(ranges, port.into()));
        }
        offer
    }
}

fn remove_port(ranges: &mut Vec<value::Range>, port: u64) {
    let Some(index) = ranges
        .iter()
        .position(|range| (range.begin..=range.end).contains(&port))
    else {
        return;
    };
    let value::Range { begin, end } = ranges.remove(index);
    if port < end {
        ranges.insert(index, value::Range { begin: port + 1, end });
    }
    if begin < port {
        ranges.insert(index, value::Range { begin, end: port - 1 });
    }
}

#[cfg(test)]
mod tests {
    use proffer_sdk::offers::{Matcher, TaskShape};
    use proffer_sdk::testing;

    use super::*;

    #[test]
    fn a_failed_port_is_avoided_while_other_ports_are_free() {
        let mut failed = FailedPorts::default();
        let offer = testing::offer("o", "a1", 1.0, 64.0, 31_000..=31_003);
        let place = |failed: &FailedPorts, now: Millis, shape: TaskShape, fixed_ports: &[u16]| {
            let offer = failed.remove_from(now, &offer, &fixed_ports.iter().copied().collect());
            Matcher::new([&offer]).place(&shape).map(|placement| placement.ports)
        };
        let any = || TaskShape::default().any_ports(1);
        let mut taken: Vec<u16> = Vec::new();
        for now in 0..4 {
            let ports = place(&failed, now, any(), &[]).unwrap();
            taken.extend(&ports);
            let assigned = ports.iter().map(|port| PortAssignment {
                name: "http".to_owned(),
                port: *port,
            });
            failed.record(now, "a1", &assigned.collect::<Vec<_>>());
        }
        assert_eq!(taken, [31_000, 31_001, 31_002, 31_000]);
        let fixed = || TaskShape::default().fixed_port(31_000);
        assert_eq!(place(&failed, 5, fixed(), &[]), None);
        assert_eq!(place(&failed, 5, fixed(), &[31_000]), Some(vec![31_000]));
        assert_eq!(place(&failed, AVOID_DURATION + 5, any(), &[]), Some(vec![31_000]));
        assert!(place(&failed, 5, TaskShape::default().any_ports(2), &[]).is_some());
    }
}
