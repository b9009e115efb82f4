//! Authorization checker: a principal's call is allowed or denied according to the permissions in the log at some point
//! between request and response.

use std::collections::BTreeMap;

use proffer_master_core::{Answer, RequestId};
use proffer_proto::internal::registry::Change;
use proffer_proto::internal::registry::change::Body;

use super::Violation;

/// Tracks one principal, which has either all the permissions that it needs or none.
#[derive(Debug, Default)]
pub(crate) struct GrantsHeeded {
    /// The log indexes at which it gained or lost them.
    granted: BTreeMap<u64, bool>,
    /// Its calls in flight, each with the applied index of its master.
    open: BTreeMap<RequestId, u64>,
}

impl GrantsHeeded {
    pub(crate) fn committed(&mut self, index: u64, change: &Change) {
        if let Some(Body::SetPrincipals(set)) = &change.body {
            let has_rights = set
                .principals
                .iter()
                .any(|principal| !principal.grants.rights.is_empty());
            self.granted.insert(index, has_rights);
        }
    }

    pub(crate) fn called(&mut self, request: RequestId, applied: u64) {
        self.open.insert(request, applied);
    }

    /// Checks a response. Returns true if it completes an allowed call of the principal.
    pub(crate) fn answered(&mut self, request: RequestId, answer: &Answer) -> Result<bool, Violation> {
        let Some(applied) = self.open.remove(&request) else {
            return Ok(false);
        };
        let is_done = match answer {
            Answer::Accepted => true,
            Answer::Forbidden(_) | Answer::Unauthenticated => false,
            _ => return Ok(false),
        };
        let at_call = self
            .granted
            .range(..=applied)
            .next_back()
            .is_some_and(|(_, granted)| *granted);
        if at_call == is_done || self.granted.range(applied..).any(|(_, granted)| *granted == is_done) {
            return Ok(is_done);
        }
        let what = format!(
            "a call after entry {applied} gets {answer:?}, and the grants are {:?}",
            self.granted
        );
        Err(Violation::new("grants_heeded", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_is_carried_out_after_a_revocation_is_seen() {
        let mut checker = GrantsHeeded::default();
        checker.granted.extend([(3, true), (7, false)]);
        for (applied, is_right) in [(6, true), (7, false)] {
            checker.called(RequestId(1), applied);
            assert_eq!(checker.answered(RequestId(1), &Answer::Accepted).is_ok(), is_right);
        }
    }
}
