//! The variables that Proffer sets for an instance, which `env` must not name.

use std::collections::BTreeMap;

pub(crate) use proffer_task_spec::env::secret_of;

use super::PortSpec;
use super::problems::Problems;

pub(super) fn validate(env: &BTreeMap<String, String>, ports: &[PortSpec]) -> Problems {
    let unreserved = "a name other than SERVICE, INSTANCE, INSTANCE_INDEX, HOST, PORT, PORTS, PORT0... and PORT_...";
    proffer_task_spec::env::validate(env, |name| is_reserved(name, ports), unreserved)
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
