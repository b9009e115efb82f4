//! The recent outages of a service, which show whether it flaps.

use std::time::Instant;

use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::subject::Condition;
use proffer_units::downtime::Downtime;
use proffer_units::format_duration;

use crate::catalogue::{ServiceStatus, UpdateState};

/// The outages of the current version of a service's instances.
#[derive(Debug, Default)]
pub(super) struct Availability {
    instance_version: u64,
    /// The number of ready instances at the latest observation.
    ready: u32,
    below_minimum: Downtime,
    below_wanted: Downtime,
}

impl Availability {
    pub(super) fn observe(&mut self, now: Instant, service: &ServiceStatus) {
        let wanted = if service.removed { 0 } else { service.spec.instances };
        if wanted == 0 || service.instance_version != self.instance_version {
            *self = Self {
                instance_version: service.instance_version,
                ..Self::default()
            };
        }

        // An outage begins with the loss of an instance, so a new or growing service has none.
        let has_lost_instance = service.ready < self.ready;
        self.ready = service.ready;
        // A rolling update stops instances on purpose.
        let is_planned =
            service.update.state == UpdateState::Rolling && service.update.outdated > 0 && service.ready > 0;
        let observe = |downtime: &mut Downtime, needed: u32| {
            let is_short = service.ready < needed && !is_planned;
            downtime.observe(now, is_short && (has_lost_instance || downtime.is_down()));
        };
        observe(&mut self.below_minimum, minimum_ready(service, wanted));
        observe(&mut self.below_wanted, wanted);
    }

    pub(super) fn needs_polling(&self) -> bool {
        self.below_minimum.needs_polling() || self.below_wanted.needs_polling()
    }

    /// Reports a flapping service, unless it has a finding that is as severe and names the cause.
    pub(super) fn amend(&self, workload: Subject) -> Subject {
        if matches!(workload.finding(), "service-failing" | "service-held") {
            return workload;
        }
        let (flapping, condition, problem) = match (self.below_minimum.flapping(), self.below_wanted.flapping()) {
            (Some(flapping), _) => (flapping, Condition::Bad, "was down"),
            (None, Some(flapping)) if workload.finding() != "service-restarts" => {
                (flapping, Condition::Troubled, "had too few instances")
            }
            _ => return workload,
        };
        let text = format!(
            "{} is flapping: it {problem} {} times, for {} % of the last {}.",
            workload.name,
            flapping.outages,
            flapping.percent,
            format_duration(flapping.period)
        );
        Subject {
            finding: Some("service-short".to_owned()),
            condition: Some(condition.into()),
            state: Some("flapping".to_owned()),
            text: Some(text),
            ..workload
        }
    }
}

/// Returns the number of ready instances below which a service is down.
pub(super) fn minimum_ready(service: &ServiceStatus, wanted: u32) -> u32 {
    let minimum = service.spec.update.minimum_healthy.unwrap_or_default() * f64::from(wanted);
    (minimum.ceil() as u32).max(wanted.min(1))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::discovery::directory::tests::web;

    /// Returns the last finding of ten cycles, in each of which one instance is not ready for 12 s of 15.
    /// `change` gets the number of the cycle.
    fn finding(instances: u32, change: impl Fn(&mut ServiceStatus, u32)) -> Option<Condition> {
        let mut service = ServiceStatus::clone(&web(&[true]).services["web"]);
        service.spec.instances = instances;
        let mut availability = Availability::default();
        let start = Instant::now();
        let observe = |second: u32| {
            change(&mut service, second / 15);
            service.ready = service.spec.instances - u32::from(second % 15 < 12);
            availability.observe(start + Duration::from_secs(second.into()), &service);
            let workload = availability.amend(Subject::default());
            workload.finding.is_some().then(|| workload.condition())
        };
        Vec::from_iter((0..150).filter_map(observe)).pop()
    }

    #[test]
    fn flapping_is_bad_below_the_minimum_and_a_warning_above() {
        assert_eq!(finding(1, |_, _| {}), Some(Condition::Bad));
        assert_eq!(finding(3, |_, _| {}), Some(Condition::Troubled));
        let needs_all = finding(3, |service, _| service.spec.update.minimum_healthy = Some(1.0));
        assert_eq!(needs_all, Some(Condition::Bad));
    }

    #[test]
    fn flapping_is_reported_in_a_rollout_that_never_completes() {
        let rolling = finding(1, |service, _| service.update.state = UpdateState::Rolling);
        assert_eq!(rolling, Some(Condition::Bad));
    }

    #[test]
    fn updates_and_growth_are_not_flapping() {
        let in_place = finding(10, |service, cycle| {
            service.update.state = UpdateState::Rolling;
            service.update.outdated = 9 - cycle;
        });
        assert_eq!(in_place, None);
        assert_eq!(
            finding(1, |service, cycle| service.instance_version = cycle.into()),
            None
        );
        assert_eq!(finding(1, |service, cycle| service.spec.instances = cycle + 1), None);
    }
}
