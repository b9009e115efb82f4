//! Validation of the `env` field, and secret references.

use std::collections::BTreeMap;

use proffer_proto::{Rejection, secrets};

use super::PortSpec;
use super::problems::Problems;
use super::values::{TEXT_BYTES_MAX, check_text};

pub(super) fn validate(env: &BTreeMap<String, String>, ports: &[PortSpec]) -> Problems {
    let mut problems = Problems::default();
    for (name, value) in env {
        let field = format!("env.{name}");
        if name.is_empty() || name.contains(['=', '\0']) {
            let accepted = "a non-empty name without `=` or NUL";
            problems.push(Rejection::new(field, "has an invalid name", accepted));
        } else if is_reserved(name, ports) {
            let accepted =
                "a name other than SERVICE, INSTANCE, INSTANCE_INDEX, HOST, PORT, PORTS, PORT0... and PORT_...";
            problems.push(Rejection::new(field, "is set by Proffer", accepted));
        } else if let Some(secret) = secret_of(value) {
            if secrets::role_of(secret).is_none() {
                let accepted = "{{secret.ROLE/NAME}}, as `proffer secret ls` lists them";
                problems.push(Rejection::new(
                    field,
                    format!("refers to the malformed secret name `{secret}`"),
                    accepted,
                ));
            }
        } else {
            problems.push(check_text(&field, value, 0, TEXT_BYTES_MAX));
        }
    }
    problems
}

/// The secret name, if the value is exactly `{{secret.ROLE/NAME}}`.
pub(crate) fn secret_of(value: &str) -> Option<&str> {
    let inside = value.trim().strip_prefix("{{")?.strip_suffix("}}")?;
    inside.trim().strip_prefix("secret.")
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
