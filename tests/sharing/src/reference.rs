//! Reference schedulers without launch costs. They ignore roles, and place members by first fit.

use crate::scenario::Job;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// First come, first served.
    Fcfs,
    /// EASY backfilling (Lifka, "The ANL/IBM SP scheduling system", 1995): the first waiting job has a reservation, and a
    /// later job may start if its time limit shows that it cannot delay that job.
    Easy,
}

/// A running job.
struct Placement {
    end_ms: u64,
    limit_end_ms: u64,
    /// The CPUs that it uses on each agent.
    cpus: Vec<u32>,
}

/// The latest start of the first waiting job, and the CPUs that will be free then.
struct Reservation<'a> {
    job: &'a Job,
    start_ms: u64,
    free: Vec<u32>,
}

/// Returns the start of each job. The jobs must be in the order of submission, and each must fit the empty cluster.
pub fn schedule(policy: Policy, jobs: &[Job], agents: &[u32]) -> Vec<u64> {
    let mut starts = vec![0; jobs.len()];
    let (mut free, mut submitted) = (agents.to_vec(), 0);
    let (mut queue, mut running) = (Vec::new(), Vec::<Placement>::new());
    loop {
        let next_submit = jobs.get(submitted).map(|job| job.submit_ms);
        let Some(now) = running.iter().map(|job| job.end_ms).chain(next_submit).min() else {
            assert!(queue.is_empty(), "a job does not fit the cluster");
            return starts;
        };
        for finished in running.extract_if(.., |job| job.end_ms <= now) {
            free = plus(&free, &finished.cpus);
        }
        while jobs.get(submitted).is_some_and(|job| job.submit_ms <= now) {
            queue.push(submitted);
            submitted += 1;
        }
        let mut reservation = None;
        queue.retain(|index| {
            let job = &jobs[*index];
            if !job.fits(&free) {
                reservation.get_or_insert_with(|| reserve(job, &free, &running));
                return true;
            }
            let placement = place(job, &free, now);
            if let Some(reservation) = &mut reservation
                && (policy == Policy::Fcfs || !reservation.admit(&placement))
            {
                return true;
            }
            free = minus(&free, &placement.cpus);
            running.push(placement);
            starts[*index] = now;
            false
        });
    }
}

impl Reservation<'_> {
    /// Returns true, and accounts for the job, if it cannot delay the reservation.
    fn admit(&mut self, placement: &Placement) -> bool {
        if placement.limit_end_ms <= self.start_ms {
            return true;
        }
        let rest = minus(&self.free, &placement.cpus);
        let is_spare = self.job.fits(&rest);
        if is_spare {
            self.free = rest;
        }
        is_spare
    }
}

fn reserve<'a>(job: &'a Job, free: &[u32], running: &[Placement]) -> Reservation<'a> {
    let mut by_limit: Vec<&Placement> = running.iter().collect();
    by_limit.sort_by_key(|placement| placement.limit_end_ms);
    let (mut free, mut start_ms) = (free.to_vec(), 0);
    for placement in by_limit {
        if !job.fits(&free) {
            (free, start_ms) = (plus(&free, &placement.cpus), placement.limit_end_ms);
        }
    }
    Reservation { job, start_ms, free }
}

fn place(job: &Job, free: &[u32], now: u64) -> Placement {
    let mut missing = job.members;
    let cpus = free.iter().map(|cpus| {
        let members = missing.min(cpus / job.cpus);
        missing -= members;
        members * job.cpus
    });
    Placement {
        end_ms: now + job.run_ms,
        limit_end_ms: job.limit_ms.map_or(u64::MAX, |limit| now + limit),
        cpus: cpus.collect(),
    }
}

fn plus(left: &[u32], right: &[u32]) -> Vec<u32> {
    left.iter().zip(right).map(|(left, right)| left + right).collect()
}

fn minus(left: &[u32], right: &[u32]) -> Vec<u32> {
    left.iter().zip(right).map(|(left, right)| left - right).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn easy_backfills_only_what_cannot_delay_the_first_job() {
        let job = |cpus, run_ms| Job {
            limit_ms: Some(run_ms),
            ..Job::task("a", 0, cpus, run_ms)
        };
        // The second job needs 7 of 8 CPUs at 100. The third is too long, the fourth is short, and the fifth is spare.
        let jobs = [job(4, 100), job(7, 100), job(2, 500), job(2, 100), job(1, 500)];
        assert_eq!(schedule(Policy::Easy, &jobs, &[8]), [0, 100, 200, 0, 0]);
        assert_eq!(schedule(Policy::Fcfs, &jobs, &[8]), [0, 100, 200, 200, 200]);
    }
}
