//! The variables that Proffer sets for an instance, which `env` must not name in the host's network.

use std::collections::BTreeMap;

pub(crate) use proffer_task_spec::secret_text::whole as secret_of;

use super::problems::Problems;
use super::{PortSpec, ServiceSpec, network};

/// Validates the `env` of a service or of one of its sidecars.
pub(super) fn validate(env: &BTreeMap<String, String>, spec: &ServiceSpec) -> Problems {
    let unreserved = "a name other than SERVICE, INSTANCE, INSTANCE_INDEX, HOST, PORT, PORTS, PORT0... and PORT_..., \
                      or a `network` other than the host's";
    let in_host_network = network::name(spec.network.as_deref(), &spec.port_mappings).is_none();
    proffer_task_spec::env::validate(
        env,
        |name| in_host_network && is_reserved(name, &spec.ports),
        unreserved,
    )
}

/// Returns true if Proffer sets this variable for an instance with these ports.
///
/// A name such as `PORT_8080` is allowed, unless the service has a port named `8080`.
pub(super) fn is_reserved(name: &str, ports: &[PortSpec]) -> bool {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    match name.strip_prefix("PORT") {
        None => matches!(name, "SERVICE" | "INSTANCE" | "INSTANCE_INDEX" | "HOST"),
        Some(rest) => match rest.strip_prefix('_') {
            Some(port) => !is_number(port) || port.is_empty() || ports.iter().any(|known| known.name == port),
            None => rest == "S" || is_number(rest),
        },
    }
}
