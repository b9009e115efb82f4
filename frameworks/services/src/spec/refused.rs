//! What a specification may be expected to have and cannot have yet, by name.

use proffer_proto::Rejection;

use super::fields::FieldReader;

/// The fields that are known and not there yet, and what there is instead.
pub(super) const NOT_THERE_YET: &[(&str, &str)] = &[(
    "containers",
    "`command` with `sidecars`; pods of Marathon are not taken",
)];

/// Takes these fields out, which are noted as wrong; tells whether there was any.
pub(super) fn take(fields: &mut FieldReader) -> bool {
    let mut any = false;
    for (name, instead) in NOT_THERE_YET {
        if fields.has(name) {
            any = true;
            fields.refuse(name, Rejection::new(*name, "is not there yet", *instead));
        }
    }
    any
}
