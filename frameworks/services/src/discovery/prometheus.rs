//! The scrape targets of services, in the format of Prometheus' HTTP service discovery (`http_sd_configs`).

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::{Entry, InstanceEntry};
use crate::catalogue::State;
use crate::prometheus_labels::{DEFAULT_PORT, PATH_LABEL, PORT_LABEL};

/// One target group for each running instance of a service, ready or not, that has the port to scrape.
pub(super) fn target_groups(id: &str, entry: &Entry) -> impl Iterator<Item = Value> {
    let port = entry.labels.get(PORT_LABEL).map_or(DEFAULT_PORT, String::as_str);
    let instances = entry.instances.iter();
    let running = instances.filter(|instance| instance.state == State::Running);
    running.filter_map(move |instance| {
        let target = address(instance, *instance.ports.get(port)?);
        let mut labels = json!({"service": id, "role": entry.role, "index": instance.index.to_string()});
        if let Some(path) = entry.labels.get(PATH_LABEL) {
            labels["__metrics_path__"] = json!(path);
        }
        Some(json!({"targets": [target], "labels": labels}))
    })
}

fn address(instance: &InstanceEntry, port: u16) -> String {
    match instance.addresses.first() {
        Some(address) => SocketAddr::new(*address, port).to_string(),
        None => format!("{}:{port}", instance.host),
    }
}
