//! Known but unsupported fields.

use proffer_proto::Rejection;

use super::fields::FieldReader;

/// Each field, with its alternative.
pub(super) const UNSUPPORTED: &[(&str, &str)] = &[(
    "containers",
    "`command` with `sidecars`; Marathon pods are not supported",
)];

/// Removes and rejects these fields. Returns true if there were any.
pub(super) fn take(fields: &mut FieldReader) -> bool {
    let mut any = false;
    for (name, instead) in UNSUPPORTED {
        if fields.has(name) {
            any = true;
            fields.reject_field(name, Rejection::new(*name, "is not supported", *instead));
        }
    }
    any
}
