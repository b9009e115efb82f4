//! Refused connections between masters: after a process has exited, and on a broken link to a healthy leader.

use super::*;

/// The fault of a run with [`Options::only_refused_link`].
#[derive(Debug, Clone, Copy)]
pub(super) struct RefusedLink {
    leader: usize,
    follower: usize,
    /// The leader's term, which must be the last.
    term: u64,
}

impl World {
    /// Reports a killed master to those that can reach its machine. A report may overtake its last messages.
    pub(super) fn report_exit(&mut self, machine: usize, id: u64) {
        for other in 0..self.machines.len() {
            if other != machine && !self.network.is_cut(machine, other) && !self.network.is_cut(other, machine) {
                let delay = self.network.delay(&mut self.rng);
                self.master_after(delay, other, ToMaster::Down { id });
            }
        }
    }

    /// Breaks the link between the leader and a random follower for a while.
    pub(super) fn refuse_random_link(&mut self) {
        if let Some(link) = self.pick_refused_link() {
            self.refuse(link);
            let duration = self.rng.range(0, 2_000);
            self.after(duration, Event::NetworkMended);
        }
    }

    /// Breaks the link between the leader and the same follower again.
    pub(super) fn refuse_same_link(&mut self) {
        if self.refused_link.is_none() {
            // A follower that has not heard from the leader yet has no lease, and would make a majority.
            let leaders = self.machines.iter().map(|host| host.process.as_ref()?.status().leader);
            let leaders: BTreeSet<_> = leaders.collect();
            self.refused_link = self.pick_refused_link().filter(|_| leaders.len() == 1);
        }
        if let Some(link) = self.refused_link {
            self.heal_network();
            self.refuse(link);
        }
    }

    /// Checks that a follower with a refused link has not caused an election.
    pub(super) fn check_leader_kept(&self, member: u64, term: u64) -> Step {
        match self.refused_link {
            Some(link) if term > link.term => {
                let what = format!("member {member} leads term {term}, although only one link was broken");
                Err(Violation::new("leader_kept", what))
            }
            _ => Ok(()),
        }
    }

    fn pick_refused_link(&mut self) -> Option<RefusedLink> {
        let running = (0..self.machines.len()).filter(|machine| self.machines[*machine].process.is_some());
        let (leaders, followers): (Vec<_>, Vec<_>) = running.partition(|machine| self.machines[*machine].leads());
        let (leader, follower) = (self.rng.pick(&leaders)?, self.rng.pick(&followers)?);
        let term = self.process(leader).status().term;
        Some(RefusedLink { leader, follower, term })
    }

    /// Tells the follower that the leader has exited. Each direction of the link may also stay cut.
    fn refuse(&mut self, RefusedLink { leader, follower, .. }: RefusedLink) {
        self.note(format_args!("fault: machine {leader} refuses machine {follower}"));
        self.report.refused_links += 1;
        for (from, to) in [(leader, follower), (follower, leader)] {
            if self.rng.one_in(2) {
                self.network.cut(&[from], &[to]);
            }
        }
        let id = self.process(leader).id;
        self.master_after(0, follower, ToMaster::Down { id });
    }
}
