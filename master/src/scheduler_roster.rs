//! The leader's list of the processes of schedulers, active or on standby, which it builds from their heartbeats.
//!
//! The list is not replicated. Each response names the processes of the caller's framework, and the caller repeats them
//! to the next leader. So a standby that was lost together with the leader is still missed.

use std::collections::BTreeMap;

use proffer_pages::model::{Millis, SchedulerProcess};
use proffer_proto::internal::membership::{Heartbeat, Process};

/// A process is away after this time without a heartbeat.
const AWAY_AFTER: Millis = 10_000;
const FORGOTTEN_AFTER: Millis = 24 * 3_600_000;
/// Beyond this number of processes of one principal, the one with the oldest heartbeat is forgotten.
pub(crate) const PROCESSES_MAX: usize = 128;

/// The processes that the leader knows in its term.
#[derive(Debug, Default)]
pub(crate) struct SchedulerRoster {
    /// The time of the first heartbeat.
    started: Option<Millis>,
    by_principal: BTreeMap<String, Vec<Entry>>,
}

#[derive(Debug)]
struct Entry {
    heartbeat: Heartbeat,
    last_seen: Millis,
    /// The start of a new process, until it has taken the place of one that is away.
    joined: Option<Millis>,
}

impl SchedulerRoster {
    /// Records a heartbeat, and returns the processes of its framework.
    pub(crate) fn record(&mut self, now: Millis, principal: &str, mut heartbeat: Heartbeat) -> Vec<Process> {
        let started = *self.started.get_or_insert(now);
        let entries = self.by_principal.entry(principal.to_owned()).or_default();
        let framework = heartbeat.framework.clone();
        let repeated = std::mem::take(&mut heartbeat.processes);

        if let Some(entry) = find(entries, &framework, &heartbeat.address) {
            entry.heartbeat = heartbeat;
            entry.last_seen = now;
        } else {
            let joined = if repeated.is_empty() {
                Some(now)
            } else {
                let own = repeated.iter().find(|process| process.address == heartbeat.address);
                own.and_then(|process| joined_at(process, now))
            };
            entries.push(Entry {
                heartbeat,
                last_seen: now,
                joined,
            });
            add_repeated(entries, &framework, repeated, now);
        }

        entries.retain(|entry| now - entry.last_seen < FORGOTTEN_AFTER);
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.last_seen));
        entries.truncate(PROCESSES_MAX);
        forget_replaced(entries, started, now);

        let of_framework = entries.iter().filter(|entry| entry.heartbeat.framework == framework);
        let process = |entry: &Entry| Process {
            address: entry.heartbeat.address.clone(),
            last_seen_ms: entry.last_seen,
            joined_ms: entry.joined,
        };
        of_framework.map(process).collect()
    }

    /// Returns the sorted addresses of the DNS servers that run.
    pub(crate) fn dns_servers(&self, now: Millis) -> Vec<String> {
        let entries = self.by_principal.values().flatten();
        let running = entries.filter(|entry| now - entry.last_seen < AWAY_AFTER);
        let mut servers = Vec::from_iter(running.filter_map(|entry| entry.heartbeat.dns.clone()));
        servers.sort();
        servers
    }

    pub(crate) fn processes(&mut self, now: Millis) -> Vec<SchedulerProcess> {
        let started = self.started.unwrap_or(now);
        let mut processes = Vec::new();
        for (principal, entries) in &mut self.by_principal {
            forget_replaced(entries, started, now);
            processes.extend(entries.iter().map(|entry| SchedulerProcess {
                principal: principal.clone(),
                framework: entry.heartbeat.framework.clone(),
                address: entry.heartbeat.address.clone(),
                away_since: entry.is_away(started, now).then_some(entry.last_seen),
                has_stale_credential: entry.heartbeat.has_stale_credential(),
                loopback_hosts: entry.heartbeat.loopback_hosts.clone(),
            }));
        }
        processes.sort_by(|left, right| left.address.cmp(&right.address));
        processes
    }
}

impl Entry {
    /// After an election, every process gets the full time to find the leader.
    fn is_away(&self, started: Millis, now: Millis) -> bool {
        now - self.last_seen.max(started) >= AWAY_AFTER
    }
}

fn find<'a>(entries: &'a mut [Entry], framework: &str, address: &str) -> Option<&'a mut Entry> {
    let mut of_framework = entries
        .iter_mut()
        .filter(|entry| entry.heartbeat.framework == framework);
    of_framework.find(|entry| entry.heartbeat.address == address)
}

/// Adds the processes that an earlier leader knew.
fn add_repeated(entries: &mut Vec<Entry>, framework: &str, repeated: Vec<Process>, now: Millis) {
    for process in repeated {
        if find(entries, framework, &process.address).is_none() {
            let joined = joined_at(&process, now);
            entries.push(Entry {
                heartbeat: Heartbeat {
                    framework: framework.to_owned(),
                    address: process.address,
                    ..Heartbeat::default()
                },
                last_seen: process.last_seen_ms.clamp(0, now),
                joined,
            });
        }
    }
}

/// Returns the start of a process that an earlier leader knew. That leader's clock may have been ahead.
fn joined_at(process: &Process, now: Millis) -> Option<Millis> {
    process.joined_ms.map(|joined| joined.min(now))
}

/// Forgets each process that is away if another has joined after its last heartbeat.
fn forget_replaced(entries: &mut Vec<Entry>, started: Millis, now: Millis) {
    // The oldest come last, and are replaced first.
    for index in (0..entries.len()).rev() {
        let lost = &entries[index];
        let is_successor = |entry: &Entry| {
            entry.joined > Some(lost.last_seen) && entry.heartbeat.framework == lost.heartbeat.framework
        };
        if lost.is_away(started, now)
            && let Some(successor) = entries.iter().rposition(is_successor)
        {
            entries[successor].joined = None;
            entries.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(roster: &mut SchedulerRoster, now: Millis, address: &str, processes: &[Process]) -> Vec<Process> {
        let heartbeat = Heartbeat {
            framework: "services".to_owned(),
            address: address.to_owned(),
            dns: Some(address.to_owned()),
            processes: processes.to_vec(),
            ..Heartbeat::default()
        };
        roster.record(now, "services", heartbeat)
    }

    fn away(roster: &mut SchedulerRoster, now: Millis) -> Vec<String> {
        let processes = roster.processes(now).into_iter();
        let away = processes.filter(|process| process.away_since.is_some());
        away.map(|process| process.address).collect()
    }

    #[test]
    fn a_new_leader_misses_lost_standbys_until_each_is_replaced() {
        let mut first = SchedulerRoster::default();
        for (now, address) in (1..).zip(["a", "b", "c", "a", "b"]) {
            beat(&mut first, now, address, &[]);
        }
        let known = beat(&mut first, 6, "c", &[]);

        let mut second = SchedulerRoster::default();
        beat(&mut second, 60_000, "c", &known);
        assert!(away(&mut second, 69_000).is_empty());
        beat(&mut second, 70_000, "c", &known);
        assert_eq!(away(&mut second, 70_000), ["a", "b"]);
        assert_eq!(second.dns_servers(70_000), ["c"]);

        // A restart replaces nobody, and an old list brings nobody back.
        beat(&mut second, 71_000, "c", &[]);
        beat(&mut second, 72_000, "d", &[]);
        beat(&mut second, 73_000, "c", &known);
        assert_eq!(away(&mut second, 73_000), ["b"]);
        assert_eq!(beat(&mut second, 73_000 + FORGOTTEN_AFTER, "c", &[]).len(), 1);
    }

    #[test]
    fn a_restart_on_another_port_is_remembered_over_an_election() {
        let mut first = SchedulerRoster::default();
        beat(&mut first, 1, "active", &[]);
        beat(&mut first, 2, "old port", &[]);
        let known = beat(&mut first, 3, "new port", &[]);

        for order in [["active", "new port"], ["new port", "active"]] {
            let mut second = SchedulerRoster::default();
            for now in [1_000, 6_000, 11_000] {
                for address in order {
                    beat(&mut second, now, address, &known);
                }
            }
            assert!(away(&mut second, 11_000).is_empty(), "{order:?}");
        }
    }

    #[test]
    fn a_process_that_restarts_on_other_ports_is_not_missed() {
        let mut roster = SchedulerRoster::default();
        for port in 0..200 {
            let known = beat(&mut roster, port, &port.to_string(), &[]);
            assert!(known.len() <= PROCESSES_MAX);
        }
        beat(&mut roster, 20_000, "199", &[]);
        assert!(away(&mut roster, 20_000).is_empty());
    }
}
