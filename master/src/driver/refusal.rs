//! The permanent refusal of a master that has found lost data.
//!
//! A service manager restarts a master that exits. Without a stored refusal, that master would vote in the next
//! election, and could elect a leader that lacks acknowledged changes.

use std::path::Path;

use proffer_errors::with_causes;

use super::Error;
use crate::log::ADVICE;
use crate::peers::LocalMember;
use crate::work_directory;

/// Converts an error of the raft member. If it is evidence of lost data, this also stores the refusal. The caller
/// holds the work directory's lock.
pub(super) fn on_raft_error(work_directory: &Path, me: &LocalMember, error: proffer_replication::Error) -> Error {
    let proffer_replication::Error::DataLoss(loss) = error else {
        return Error::Replication(error);
    };
    let reason = loss.to_string();
    if let Err(error) = work_directory::refuse(work_directory, &reason) {
        let error = with_causes(&error);
        tracing::error!(
            error,
            "failed to record that this master has lost data; do not start it again"
        );
    }
    refused(me, reason)
}

/// Returns the error of a refused master.
pub(super) fn refused(me: &LocalMember, reason: String) -> Error {
    let advice = ADVICE
        .replace("ADDRESS", &me.address)
        .replace("OLD_ID", &me.member.to_string());
    Error::Refused { reason, advice }
}
