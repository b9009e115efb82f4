//! Validation of the `env` field, and secret references.

use std::collections::BTreeMap;

use proffer_proto::{Rejection, secrets};

use crate::problems::Problems;
use crate::secret_text;
pub use crate::secret_text::enclosed as secret_of;
use crate::values::{TEXT_BYTES_MAX, check_text};

/// Validates the variables. `is_reserved` returns true for a name that Proffer sets itself. `unreserved` describes the
/// other names, for the error message.
pub fn validate(env: &BTreeMap<String, String>, is_reserved: impl Fn(&str) -> bool, unreserved: &str) -> Problems {
    let mut problems = Problems::default();
    for (name, value) in env {
        let field = format!("env.{name}");
        if name.is_empty() || name.contains(['=', '\0']) {
            let accepted = "a non-empty name without `=` or NUL";
            problems.push(Rejection::new(field, "has an invalid name", accepted));
        } else if is_reserved(name) {
            problems.push(Rejection::new(field, "is set by Proffer", unreserved));
        } else if let Some(secret) = secret_text::whole(value) {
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
