//! Validation of the initial configuration of a new raft group of masters: its cluster id and members.

use std::collections::BTreeSet;

use proffer_proto::internal::raft::Founding as InitialConfig;

use crate::peers::PROTOCOL;

/// Checks that this member can start with the configuration.
///
/// # Errors
/// The protocol version differs, the cluster id is missing, or the member ids are invalid or lack `member`.
pub fn check(config: &InitialConfig, member: u64) -> Result<(), String> {
    let InitialConfig {
        protocol,
        cluster_id,
        members,
        ..
    } = config;
    if *protocol != PROTOCOL {
        return Err(format!(
            "the sender's peer protocol version is {protocol}, but this master uses {}",
            PROTOCOL
        ));
    }
    if cluster_id.is_empty() {
        return Err("the initial group configuration has no cluster id".to_owned());
    }
    let ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
    if ids.len() != members.len() || ids.contains(&0) {
        return Err("the member ids of the initial group must be unique and not 0".to_owned());
    }
    if !ids.contains(&member) {
        return Err(format!(
            "this master's id {member} is not among the initial members of cluster {cluster_id}: its work \
             directory was created after the group formed"
        ));
    }
    Ok(())
}
