//! Prometheus metrics of the services scheduler.

use proffer_http::metrics::{Page, process};

use crate::autoscaler::AutoscaleStatus;
use crate::catalogue::{Catalogue, ServiceStatus, UpdateState};

/// The maximum number of services with their own label value, to bound cardinality.
const SERVICES_MAX: usize = 1000;

/// The label value for the sum of the remaining services.
const OVERFLOW_LABEL: &str = "other services";

/// Name, help text and value.
type ServiceGauge = (&'static str, &'static str, fn(&ServiceStatus) -> u64);

const GAUGES: [ServiceGauge; 10] = [
    (
        "proffer_services_instances_wanted",
        "Desired number of instances",
        |service| match service.removed {
            true => 0,
            false => u64::from(service.spec.instances),
        },
    ),
    (
        "proffer_services_instances_running",
        "Number of running instances",
        |service| u64::from(service.running),
    ),
    (
        "proffer_services_instances_ready",
        "Number of ready instances",
        |service| u64::from(service.ready),
    ),
    (
        "proffer_services_instances_crash_looping",
        "Number of instances in a crash loop",
        |service| {
            let looping = service.instances.iter().filter(|instance| instance.crash_looping);
            looping.count() as u64
        },
    ),
    (
        "proffer_services_instances_held",
        "Number of instances whose start or replacement is held to protect data",
        |service| {
            service
                .instances
                .iter()
                .filter(|instance| instance.held.is_some())
                .count() as u64
        },
    ),
    (
        "proffer_services_instances_outdated",
        "Number of instances that hold an address that no longer exists",
        |service| {
            service
                .instances
                .iter()
                .filter(|instance| instance.old_address.is_some())
                .count() as u64
        },
    ),
    (
        "proffer_services_instances_warning",
        "Number of instances whose readiness check reports a warning",
        |service| {
            let warning = service.instances.iter().filter(|instance| instance.warning.is_some());
            warning.count() as u64
        },
    ),
    (
        "proffer_services_labels_ignored",
        "Whether proxies or discovery ignore a label of the service",
        |service| u64::from(!service.ignored_labels.is_empty()),
    ),
    (
        "proffer_services_update_paused",
        "Whether an update is paused because it made no progress",
        |service| u64::from(service.update.state == UpdateState::Paused),
    ),
    (
        "proffer_services_update_reverted",
        "Whether the service was rolled back automatically",
        |service| u64::from(service.update.rollback_reason.is_some()),
    ),
];

/// Renders all metrics.
pub(crate) fn page(catalogue: &Catalogue) -> Page {
    let mut page = Page::default();
    page.gauge(
        "proffer_services_connected",
        "Whether the scheduler is subscribed to a master",
    )
    .is(u8::from(catalogue.connected));
    page.gauge(
        "proffer_services_outage",
        "Whether most agents with instances are unresponsive, which postpones replacements",
    )
    .is(u8::from(catalogue.outage.is_some()));
    page.counter(
        "proffer_services_tasks_launched_total",
        "Number of tasks that this scheduler has launched",
    )
    .is(catalogue.counts.launched);
    for (name, help, value) in GAUGES {
        let mut metric = page.gauge(name, help);
        for (service, value) in values(catalogue, value) {
            metric.by([("service", service)], value);
        }
    }
    let mut restarts = page.counter(
        "proffer_services_restarts_total",
        "Number of instances that were replaced because they ended or were lost",
    );
    for (service, value) in values(catalogue, |service| service.restarts) {
        restarts.by([("service", service)], value);
    }
    write_autoscaling(&mut page, catalogue);
    process::write(&mut page);
    page
}

/// Writes the metrics of up to [`SERVICES_MAX`] autoscaled services.
fn write_autoscaling(page: &mut Page, catalogue: &Catalogue) {
    let services = catalogue.services.iter();
    let autoscaled = services.filter_map(|(id, service)| Some((id.as_str(), service.autoscale.as_ref()?)));
    let autoscaled: Vec<(&str, &AutoscaleStatus)> = autoscaled.take(SERVICES_MAX).collect();
    let mut load = page.gauge(
        "proffer_services_autoscale_load",
        "Mean load of the measured instances; absent without a sample",
    );
    for (service, status) in &autoscaled {
        if let Some(value) = status.value {
            load.by([("service", *service)], value);
        }
    }
    let mut target = page.gauge("proffer_services_autoscale_target", "Target load of an instance");
    for (service, status) in &autoscaled {
        target.by([("service", *service)], status.target);
    }
    let mut changes = page.counter(
        "proffer_services_autoscale_changes_total",
        "Number of times that this scheduler has scaled the service",
    );
    for (service, status) in &autoscaled {
        changes.by([("service", *service)], status.changes);
    }
}

/// Returns the value for each service id. Services beyond [`SERVICES_MAX`] are summed under [`OVERFLOW_LABEL`].
fn values(catalogue: &Catalogue, value: fn(&ServiceStatus) -> u64) -> impl Iterator<Item = (&str, u64)> {
    let labelled = catalogue.services.iter().take(SERVICES_MAX);
    let labelled = labelled.map(move |(id, service)| (id.as_str(), value(service)));
    let others = catalogue.services.len() > SERVICES_MAX;
    let others = others.then(|| catalogue.services.values().skip(SERVICES_MAX).map(value).sum());
    labelled.chain(others.map(|sum| (OVERFLOW_LABEL, sum)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::discovery::directory::tests::web;

    fn file(path: &str) -> String {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).unwrap()
    }

    #[test]
    fn metrics_count_ready_instances() {
        let mut catalogue = web(&[true, false]);
        let service = catalogue.services.get_mut("web").unwrap();
        (service.spec.instances, service.running, service.ready) = (3, 2, 1);
        service.instances[1].crash_looping = true;
        service.restarts = 7;
        service.autoscale = Some(AutoscaleStatus {
            value: Some(0.5),
            changes: 2,
            ..AutoscaleStatus::default()
        });
        let page = page(&catalogue);
        for line in [
            "proffer_services_connected 1",
            "proffer_services_autoscale_load{service=\"web\"} 0.5",
            "proffer_services_autoscale_changes_total{service=\"web\"} 2",
            "proffer_services_instances_wanted{service=\"web\"} 3",
            "proffer_services_instances_running{service=\"web\"} 2",
            "proffer_services_instances_ready{service=\"web\"} 1",
            "proffer_services_instances_crash_looping{service=\"web\"} 1",
            "proffer_services_restarts_total{service=\"web\"} 7",
        ] {
            assert!(page.as_str().lines().any(|known| known == line), "{line} is missing");
        }
    }

    #[test]
    fn label_cardinality_is_bounded() {
        let mut catalogue = web(&[true]);
        let (_, mut service) = catalogue.services.pop_first().unwrap();
        service.ready = 2;
        for number in 0..SERVICES_MAX + 5 {
            catalogue.services.insert(format!("web-{number:06}"), service.clone());
        }
        let page = page(&catalogue);
        let ready = page.as_str().lines();
        let ready: Vec<&str> = ready
            .filter(|line| line.starts_with("proffer_services_instances_ready{"))
            .collect();
        assert_eq!(ready.len(), SERVICES_MAX + 1);
        assert_eq!(
            ready.last(),
            Some(&"proffer_services_instances_ready{service=\"other services\"} 10")
        );
    }

    #[test]
    fn all_metrics_are_documented() {
        let mut catalogue = web(&[true]);
        catalogue.services.get_mut("web").unwrap().autoscale = Some(AutoscaleStatus {
            value: Some(0.5),
            ..AutoscaleStatus::default()
        });
        let page = page(&catalogue);
        let rows = proffer_http::metrics::table(page.as_str());
        proffer_skip::manual::assert_metrics_are_current("services", "--lib all_metrics", "services", &rows);
        for path in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json"] {
            let text = file(path);
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for name in words.filter(|word| word.starts_with("proffer_services_")) {
                assert!(page.as_str().contains(&format!("\n{name}")), "{path} names {name}");
            }
        }
    }
}
