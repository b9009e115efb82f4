//! The rules that masters, agents and schedulers share for terminating the requests of a revoked caller.

use std::fmt::Write as _;
use std::time::Duration;

use crate::access::Grants;

/// The error for a request that was open while its caller lost a permission. A new request is authorized again.
pub const PERMISSIONS_CHANGED: &str =
    "the caller lost a permission while this request was open; it may have taken effect; try again";

/// The time in which a scoped token can start a request.
pub const SCOPED_TOKEN_TTL: Duration = Duration::from_secs(60);

/// Separates the parts of a holder. No principal has it in its name.
const SEPARATOR: char = '#';

/// Returns true if `before` has a permission for a role that `after` lacks.
pub fn is_narrowed(before: &Grants, after: &Grants) -> bool {
    before.rights.iter().any(|grant| {
        let right = grant.right();
        !after.has(right) || grant.roles.iter().any(|role| !after.may(right, role))
    })
}

/// Returns the *holder* of a scoped token: the principal, and the id of the token with which it made the request.
pub fn holder(principal: &str, token_id: &[u8]) -> String {
    token_id
        .iter()
        .fold(format!("{principal}{SEPARATOR}"), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
}

/// Returns the principal of a [`holder`]. Returns `None` for a plain name, as in the scoped tokens of the administrator
/// and of older masters.
pub fn principal_of(holder: &str) -> Option<&str> {
    holder.split_once(SEPARATOR).map(|(principal, _)| principal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Grant, Right};

    fn grants(rights: &[(Right, &[&str])]) -> Grants {
        let grant = |(right, roles): &(Right, &[&str])| Grant {
            right: *right as i32,
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        };
        Grants {
            rights: rights.iter().map(grant).collect(),
            ..Grants::default()
        }
    }

    #[test]
    fn only_a_lost_permission_narrows() {
        let before = grants(&[(Right::Run, &["a/x", "b"]), (Right::Operate, &[])]);
        let wider = grants(&[(Right::Run, &["a", "b", "c"]), (Right::Operate, &[])]);
        assert!(!is_narrowed(&before, &before) && !is_narrowed(&before, &wider));
        assert!(is_narrowed(&wider, &before));
        assert!(is_narrowed(&before, &grants(&[(Right::Run, &["a", "b"])])));
        assert!(is_narrowed(&grants(&[(Right::Run, &["all"])]), &wider));
    }

    #[test]
    fn a_holder_names_its_principal() {
        assert_eq!(holder("anna", &[1, 255]), "anna#01ff");
        assert_eq!(principal_of("anna#01ff"), Some("anna"));
        assert_eq!(principal_of("anna"), None);
    }
}
