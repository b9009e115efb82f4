//! The labels by which a service chooses what Prometheus scrapes.

use crate::spec::ServiceSpec;

/// The label that names the port to scrape.
pub(crate) const PORT_LABEL: &str = "prometheus.port";

/// The label that replaces the path of the scrape job, by default `/metrics`.
pub(crate) const PATH_LABEL: &str = "prometheus.path";

pub(crate) const DEFAULT_PORT: &str = "metrics";

/// Explains why a service has no targets although it has the label for them.
pub(crate) fn ignored(spec: &ServiceSpec) -> Option<String> {
    let name = spec.labels.get(PORT_LABEL)?;
    let is_unknown = spec.ports.iter().all(|port| port.name != *name);
    is_unknown.then(|| format!("Prometheus gets no targets: the label `{PORT_LABEL}` is not the name of a port"))
}
