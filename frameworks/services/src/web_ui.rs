//! Publishes the status of services to the masters, for the web UI and `proffer status`. In the masters' API, a
//! workload is a `Subject`, its metrics are `Figure`s, and its instances are `Part`s.

mod availability;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proffer_control_api::services::Details;
use proffer_proto::internal::workload_secrets;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::subject::{Condition, Figure, Part};
use proffer_sdk::Publisher;
use proffer_units::format_duration;
use serde_json::json;
use tokio::sync::watch;

use self::availability::{Availability, minimum_ready};
use crate::catalogue::{Catalogue, Instance, ServiceStatus, State, UpdateState};
use crate::plan::restart_backoff::{FREQUENT_RESTARTS, RESTART_WINDOW};

/// The workload kind of services.
const KIND: &str = "service";

/// The minimum interval between publications.
const INTERVAL: Duration = Duration::from_millis(250);

/// The interval between publications while a service may start or stop counting as flapping without any change.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum number of volume ids in a workload's details.
const VOLUMES_MAX: usize = 200;

/// More instances than this never fit into a published workload.
const PARTS_MAX: usize = 5_000;

/// Publishes each change until the catalogue's sender is dropped.
pub(crate) async fn follow(mut catalogue: watch::Receiver<Catalogue>, publisher: Publisher) {
    let mut histories: BTreeMap<String, Availability> = BTreeMap::new();
    let mut polled = BTreeSet::new();
    let mut seen = None;
    loop {
        {
            let catalogue = catalogue.borrow_and_update();
            let all = || histories.keys().chain(catalogue.services.keys()).cloned().collect();
            let mut ids = catalogue.changes_since(&mut seen).unwrap_or_else(all);
            ids.append(&mut polled);
            for id in ids {
                // The masters would reject the whole call for a role in which the scheduler has no permission.
                let service = catalogue.services.get(&id);
                let Some(service) = service.filter(|service| service.blocked_reason.is_none()) else {
                    histories.remove(&id);
                    publisher.withdraw(KIND, &id);
                    continue;
                };
                let availability = histories.entry(id.clone()).or_default();
                availability.observe(Instant::now(), service);
                let secrets = service.spec.secrets().filter(|_| !service.removed);
                let workload = workload_secrets::declare(to_workload(&id, service), secrets);
                publisher.publish(availability.amend(workload));
                polled.extend(availability.needs_polling().then_some(id));
            }
        }
        tokio::time::sleep(INTERVAL).await;
        tokio::select! {
            changed = catalogue.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(POLL_INTERVAL), if !polled.is_empty() => {}
        }
    }
}

fn to_workload(id: &str, service: &ServiceStatus) -> Subject {
    let wanted = if service.removed { 0 } else { service.spec.instances };
    let health = with_warning(id, service, summarize(id, service, wanted));
    let metric = |name: &str, value: f64| Figure {
        name: name.to_owned(),
        value,
        unit: None,
    };
    let mut instances: Vec<&Instance> = service.instances.iter().collect();
    instances.sort_by_key(|instance| (instance.ready, Reverse(instance.crash_looping), instance.index));
    // The masters advise a replacement only for a lost volume in this list. For any other, such as one that a restore
    // has brought back, a replacement would give up the instance's current data.
    let current = instances.iter().filter(|instance| instance.held.is_none());
    let volumes = current
        .filter_map(|instance| instance.volumes.as_ref())
        .flat_map(|location| &location.volumes);
    let details = json!(Details {
        version: service.version,
        instance_version: service.instance_version,
        is_rolling: service.update.state == UpdateState::Rolling,
        image: service.spec.image.clone(),
        volumes: volumes.take(VOLUMES_MAX).cloned().collect(),
    });
    Subject {
        kind: KIND.to_owned(),
        name: id.to_owned(),
        role: Some(service.role.clone()),
        figures: vec![
            metric("ready", service.ready.into()),
            metric("wanted", wanted.into()),
            metric("minimum", minimum_ready(service, wanted).into()),
            metric("outdated", service.update.outdated.into()),
            metric("version", service.version as f64),
            metric("restarts", service.restarts as f64),
        ],
        parts: instances.into_iter().take(PARTS_MAX).map(to_part).collect(),
        path: Some(format!("/v1/services/{id}")),
        details: Some(details.to_string()),
        reason: health.reason.or_else(|| waits_for(id, service)),
        ..health
    }
}

/// Returns the health fields of a workload. `finding` is the id under which the masters list a problem.
fn summarize(id: &str, service: &ServiceStatus, wanted: u32) -> Subject {
    let (ready, update) = (service.ready, &service.update);
    let is_degraded = ready < wanted;
    let summary = |condition: Condition, state: &str, text: String| Subject {
        condition: Some(condition.into()),
        state: Some(state.to_owned()),
        text: Some(text),
        ..Subject::default()
    };
    let failed = |state, text: String, reason: &str| Subject {
        finding: Some("service-failing".to_owned()),
        reason: Some(reason.to_owned()),
        ..summary(Condition::Bad, state, text)
    };
    if service.removed {
        let remaining = service.instances.len();
        return summary(
            Condition::Changing,
            "stopping",
            format!("{id} is stopping: {remaining} instances remain."),
        );
    }
    let first_reason = |reason: fn(&Instance) -> &Option<String>| {
        let mut instances = service.instances.iter();
        instances.find_map(|instance| Some(format!("{id}.{}: {}", instance.index, reason(instance).as_ref()?)))
    };
    if let Some(reason) = first_reason(|instance| &instance.held) {
        let condition = if ready == 0 {
            Condition::Bad
        } else {
            Condition::Troubled
        };
        return Subject {
            finding: Some("service-held".to_owned()),
            reason: Some(reason),
            ..summary(
                condition,
                "held",
                format!("An instance of {id} is held to protect its data."),
            )
        };
    }
    let silent = service.instances.iter().find(|instance| instance.silent);
    let silent = silent.map(|instance| match &service.outage {
        Some(outage) => {
            let (silent, agents) = (outage.silent, outage.agents);
            format!(
                "{silent} of {agents} agents with instances are unresponsive; replacements are postponed until \
             they return."
            )
        }
        None => format!("Agent {} is unresponsive.", instance.host),
    });
    if let Some(reason) = silent.as_ref().filter(|_| ready == 0 && is_degraded) {
        return failed("unresponsive", format!("{id} has no responsive instance."), reason);
    }
    if let Some(reason) = &update.rollback_reason {
        return failed("rolled back", format!("An update of {id} was rolled back."), reason);
    }
    if service.outdated_secrets {
        let reason =
            format!("The restart for a changed secret was reverted; `proffer service restart {id}` repeats it.");
        return failed(
            "old secrets",
            format!("{id} runs with an earlier value of a secret."),
            &reason,
        );
    }
    if update.state == UpdateState::Paused {
        let reason = update.reason.as_deref().unwrap_or_default();
        return failed("paused", format!("The update of {id} is paused."), reason);
    }
    let failing: Vec<&Instance> = service
        .instances
        .iter()
        .filter(|instance| instance.crash_looping)
        .collect();
    if let Some(first) = failing.first() {
        let text = match failing.len() {
            1 => format!("An instance of {id} is in a crash loop."),
            count => format!("{count} instances of {id} are in a crash loop."),
        };
        return failed("crash loop", text, first.last_exit.as_deref().unwrap_or_default());
    }
    if let Some(reason) = first_reason(|instance| &instance.old_address) {
        return Subject {
            finding: Some("service-outdated".to_owned()),
            reason: Some(reason),
            ..summary(
                Condition::Troubled,
                "outdated",
                format!("{id} uses an address that no longer exists."),
            )
        };
    }
    let restarting = service
        .instances
        .iter()
        .filter(|instance| restarts_frequently(instance));
    if let Some(worst) = restarting.max_by_key(|instance| instance.recent_restarts) {
        let (index, times, minutes) = (worst.index, worst.recent_restarts, RESTART_WINDOW / 60_000);
        let text = format!("{id} restarts frequently: instance {index} exited {times} times in {minutes} minutes.");
        return Subject {
            finding: Some("service-restarts".to_owned()),
            reason: worst.last_exit.clone(),
            ..summary(Condition::Troubled, "restarts", text)
        };
    }
    if let Some(reason) = service.ignored_labels.first().filter(|_| !is_degraded) {
        return Subject {
            finding: Some("service-labels".to_owned()),
            reason: Some(reason.clone()),
            ..summary(
                Condition::Troubled,
                "labels ignored",
                format!("A label of {id} is ignored."),
            )
        };
    }
    if let Some(reason) = service.no_agent_reason.as_ref().filter(|_| wanted == 0) {
        return summary(
            Condition::Away,
            "no agents",
            format!("{id} has no instances: {reason}."),
        );
    }
    let text = match wanted {
        1 if is_degraded => format!("{id} has no ready instance."),
        _ if ready > wanted && wanted > 0 => format!("{id} has {ready} instances, and needs {wanted}."),
        _ => format!("{id} has {ready} of {wanted} instances."),
    };
    let is_rolling = update.state == UpdateState::Rolling;
    let health = match (is_degraded, is_rolling) {
        (_, true) if ready == 0 && update.outdated == 0 => summary(Condition::Changing, "starting", text),
        (_, true) => summary(Condition::Changing, "updating", text),
        (true, false) if ready == 0 => summary(Condition::Bad, "down", text),
        (true, false) => summary(Condition::Troubled, "degraded", text),
        (false, false) if wanted == 0 => summary(Condition::Away, "no instances", format!("{id} is scaled to zero.")),
        (false, false) => summary(Condition::Good, "healthy", text),
    };
    Subject {
        finding: is_degraded.then(|| "service-short".to_owned()),
        reason: silent.filter(|_| is_degraded),
        ..health
    }
}

/// Adds the first warning of an instance to the reason of a finding, or else makes it a finding.
fn with_warning(id: &str, service: &ServiceStatus, health: Subject) -> Subject {
    let mut instances = service.instances.iter().filter(|_| !service.removed);
    let warning =
        instances.find_map(|instance| Some(format!("{id}.{}: {}", instance.index, instance.warning.as_ref()?)));
    match warning {
        None => health,
        Some(warning) if health.finding.is_some() => Subject {
            reason: Some(match &health.reason {
                Some(reason) => format!("{warning}; {reason}"),
                None => warning,
            }),
            ..health
        },
        Some(warning) => Subject {
            finding: Some("service-warning".to_owned()),
            condition: Some(Condition::Troubled.into()),
            state: Some("warning".to_owned()),
            text: Some(format!("{id} reports a problem.")),
            reason: Some(warning),
            ..health
        },
    }
}

/// Describes the first thing that the service waits for.
fn waits_for(id: &str, service: &ServiceStatus) -> Option<String> {
    let actions = service.pending.iter().map(|action| (action.index, &action.reason));
    let instances = service.instances.iter();
    let instances = instances.filter_map(|instance| Some((Some(instance.index), instance.pending_reason.as_ref()?)));
    // A stopped instance with volumes, as on a drained agent, is often what the actions wait for.
    let stopped = service
        .instances
        .iter()
        .filter(|instance| instance.state == State::Missing && instance.volumes.is_some());
    let stopped = stopped.filter_map(|instance| Some((Some(instance.index), instance.pending_reason.as_ref()?)));
    match stopped.chain(actions).chain(instances).next() {
        Some((Some(index), reason)) => Some(format!("{id}.{index}: {reason}")),
        Some((None, reason)) => Some(format!("{id}: {reason}")),
        None => {
            let update = &service.update;
            let min_ready = update.min_ready_ms.filter(|_| update.outdated > 0)?;
            let min_ready = format_duration(Duration::from_millis(min_ready));
            Some(format!("The new version must stay ready for {min_ready}."))
        }
    }
}

fn restarts_frequently(instance: &Instance) -> bool {
    instance.recent_restarts >= FREQUENT_RESTARTS
}

fn to_part(instance: &Instance) -> Part {
    let (condition, state) = match instance.state {
        _ if instance.crash_looping => (Condition::Bad, "crash loop"),
        _ if instance.silent => (Condition::Bad, "unresponsive"),
        State::Unreachable => (Condition::Bad, "unresponsive"),
        _ if restarts_frequently(instance) => (Condition::Troubled, "restarts"),
        State::Running if instance.ready => (Condition::Good, "ready"),
        State::Running => (Condition::Changing, "not ready"),
        State::Starting => (Condition::Changing, "starting"),
        State::Ending => (Condition::Changing, "stopping"),
        State::Missing => (Condition::Away, "missing"),
    };
    let ended = instance
        .last_exit
        .as_ref()
        .filter(|_| !instance.ready || restarts_frequently(instance));
    Part {
        name: instance.index.to_string(),
        task_id: instance.task_id.as_deref().map(Into::into),
        condition: Some(condition.into()),
        state: Some(state.to_owned()),
        text: instance.progress.as_ref().or(ended).cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::directory::tests::web;

    /// The published status of a service with `wanted` instances.
    fn published(ready: &[bool], wanted: u32, change: impl FnOnce(&mut ServiceStatus)) -> Subject {
        let mut catalogue = web(ready);
        let service = catalogue.services.get_mut("web").unwrap();
        service.ready = u32::try_from(ready.iter().filter(|ready| **ready).count()).unwrap();
        service.spec.instances = wanted;
        change(service);
        service.role = "shop".to_owned();
        to_workload("web", service)
    }

    fn summary_of(subject: &Subject) -> (&str, &str, Option<&str>) {
        (subject.state(), subject.text(), subject.finding.as_deref())
    }

    #[test]
    fn a_service_shows_its_problems_first() {
        let works = published(&[true, true], 2, |_| {});
        assert_eq!(summary_of(&works), ("healthy", "web has 2 of 2 instances.", None));
        assert_eq!((works.role(), works.path()), ("shop", "/v1/services/web"));
        let short = published(&[true, false], 3, |_| {});
        assert_eq!(
            summary_of(&short),
            ("degraded", "web has 1 of 3 instances.", Some("service-short"))
        );
        assert_eq!(published(&[false, false], 2, |_| {}).state(), "down");
        assert_eq!(short.parts[0].name, "1", "the worst comes first");
        let is_rolling = published(&[true], 2, |service| {
            service.update.state = UpdateState::Rolling;
            service.update.outdated = 1;
        });
        assert_eq!(
            (is_rolling.state(), is_rolling.finding()),
            ("updating", "service-short")
        );
        let failing = published(&[true, false], 2, |service| {
            service.instances[1].crash_looping = true;
            service.instances[1].last_exit = Some("exit code 1".to_owned());
        });
        assert_eq!((failing.state(), failing.finding()), ("crash loop", "service-failing"));
        assert_eq!(failing.reason(), "exit code 1");
        let reverted = published(&[true], 1, |service| {
            service.update.rollback_reason = Some("the canary failed".to_owned());
        });
        assert_eq!(
            (reverted.state(), reverted.reason()),
            ("rolled back", "the canary failed")
        );
    }

    #[test]
    fn holds_and_old_addresses_are_findings() {
        let with_volume = |held: Option<&str>| {
            published(&[false], 1, |service| {
                service.instances[0].held = held.map(str::to_owned);
                service.instances[0].volumes = Some(crate::catalogue::VolumeLocation {
                    index: 0,
                    agent_id: "a1".to_owned(),
                    host: "h1".to_owned(),
                    volumes: vec!["web.0.a.0".to_owned()],
                    ports: Vec::new(),
                });
            })
        };
        let held = with_volume(Some("two copies"));
        assert_eq!((held.finding(), held.reason()), ("service-held", "web.0: two copies"));
        assert!(with_volume(None).details().contains("web.0.a.0") && !held.details().contains("web.0.a.0"));
        let outdated = published(&[true], 1, |service| {
            service.instances[0].old_address = Some("old".to_owned())
        });
        assert_eq!(
            (outdated.finding(), outdated.reason()),
            ("service-outdated", "web.0: old")
        );
    }

    #[test]
    fn a_warning_is_a_finding_or_the_reason_of_another() {
        let warns = |ready| {
            published(&[ready], 1, |service| {
                service.instances[0].warning = Some("bad route".into())
            })
        };
        let (ready, unready) = (warns(true), warns(false));
        assert_eq!(
            (ready.finding(), ready.reason()),
            ("service-warning", "web.0: bad route")
        );
        assert_eq!(
            (unready.finding(), unready.reason()),
            ("service-short", "web.0: bad route")
        );
    }

    #[test]
    fn a_waiting_service_names_what_it_waits_for() {
        let waiting = published(&[false], 1, |service| {
            service.instances[0].pending_reason = Some("it waits for the address of db".to_owned());
        });
        assert_eq!(waiting.reason(), "web.0: it waits for the address of db");
        let observed = published(&[true, true], 2, |service| {
            (service.update.outdated, service.update.min_ready_ms) = (1, Some(10_000));
        });
        assert!(observed.reason().ends_with("must stay ready for 10 s."));
    }

    #[test]
    fn frequent_restarts_and_a_silent_last_endpoint_are_findings() {
        let restarts = |times| published(&[true], 1, |service| service.instances[0].recent_restarts = times);
        assert_eq!(restarts(2).finding, None);
        let text = "web restarts frequently: instance 0 exited 3 times in 10 minutes.";
        assert_eq!(summary_of(&restarts(3)), ("restarts", text, Some("service-restarts")));
        let silent = published(&[true], 1, |service| {
            (service.ready, service.instances[0].silent) = (0, true)
        });
        let text = "web has no responsive instance.";
        assert_eq!(summary_of(&silent), ("unresponsive", text, Some("service-failing")));
        assert_eq!(silent.reason(), "Agent 10.0.0.1 is unresponsive.");
    }
}
