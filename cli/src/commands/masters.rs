//! `proffer masters`: lists masters, changes the group's membership, and transfers leadership.

mod accept_backup;
mod backup;

use std::path::PathBuf;
use std::time::Duration;

use proffer_proto::masters::{Master, MastersList, master::Role};
use proffer_sdk::operator::GroupClient;
use serde::Serialize;

use super::{ClusterArgs, ListArgs, OrFail, OutputArgs};
use crate::cluster_selection::AddressRefresh;
use crate::exit::Failure;
use crate::output::{self, columns, or_dash, yes_or_no};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum MastersCommand {
    /// List masters.
    Ls(ListArgs),
    /// Promote a master that has joined (`proffer master --join`) to a voting member.
    Add {
        #[command(flatten)]
        change: ChangeArgs,
        /// Master: its `host:port` or id.
        #[arg(id = "member", value_name = "MASTER")]
        master: String,
        /// Master to remove in the same step, by `host:port` or id; it must not be the leader.
        #[arg(long, value_name = "MASTER")]
        replaces: Option<String>,
    },
    /// Remove a master from the group.
    Rm {
        #[command(flatten)]
        change: ChangeArgs,
        /// Master: its `host:port` or id.
        #[arg(id = "member", value_name = "MASTER")]
        master: String,
    },
    /// Transfer leadership to another master.
    Transfer {
        #[command(flatten)]
        change: ChangeArgs,
        /// New leader, by `host:port` or id; by default the current leader chooses.
        #[arg(id = "member", value_name = "MASTER")]
        master: Option<String>,
    },
    /// Back up the masters' state to a file.
    Backup {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Read the work directory of a stopped master instead of asking a running one.
        #[arg(long, value_name = "PATH")]
        work_dir: Option<PathBuf>,
        /// File to write; an existing file is replaced.
        file: PathBuf,
    },
    /// Create a work directory from a backup. Start one master with it; the others join it.
    Restore {
        #[command(flatten)]
        output: OutputArgs,
        /// Work directory to create; it must not already hold a master's state.
        #[arg(
            long,
            env = "PROFFER_MASTER_WORK_DIR",
            value_name = "PATH",
            default_value = "/var/lib/proffer/master"
        )]
        work_dir: PathBuf,
        /// Backup file.
        file: PathBuf,
    },
    /// Return workloads that are held after a restore to the backup. This can kill newer tasks and repeat work.
    AcceptBackup(accept_backup::AcceptArgs),
}

/// Options of a membership change.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Seconds to wait for the change.
    #[arg(long, default_value_t = 120, value_name = "DURATION", value_parser = crate::times::parse_seconds)]
    wait: u64,
}

#[derive(Debug, Serialize)]
struct MasterRow {
    /// The id as a string, because JSON readers that use floating point would lose digits of the number.
    id: String,
    address: String,
    role: &'static str,
    leads: bool,
    version: String,
    /// The newest storage format version of the registry (the masters' replicated state) that this master supports.
    level: u32,
    /// This field and the next two are the replication status. They are `None` unless the leader answered.
    reachable: Option<bool>,
    /// The number of log entries that the master lags behind the leader.
    behind: Option<u64>,
    receives_snapshot: Option<bool>,
}

columns!(row: MasterRow {
    "ID" => row.id,
    "ADDRESS" => row.address,
    "ROLE" => row.role,
    "LEADS" => yes_or_no(row.leads),
    "VERSION" => row.version,
    "REACHABLE" => or_dash(row.reachable.map(yes_or_no)),
    "BEHIND" => if row.receives_snapshot == Some(true) { "snapshot".to_owned() } else { or_dash(row.behind) },
} terminal {
    "ADDRESS" => row.address,
    "ROLE" => row.role,
    "LEADS" => yes_or_no(row.leads),
    "REACHABLE" => or_dash(row.reachable.map(yes_or_no)),
    "BEHIND" => if row.receives_snapshot == Some(true) { "snapshot".to_owned() } else { or_dash(row.behind) },
    "ID" => row.id,
    "VERSION" => row.version,
} optional ["VERSION", "ID"]);

pub(crate) async fn run(command: MastersCommand) -> Result<(), Failure> {
    let (cluster, output, result) = match command {
        MastersCommand::Backup {
            cluster,
            output,
            work_dir,
            file,
        } => return backup::create(&cluster, &output, work_dir.as_deref(), &file).await,
        MastersCommand::Restore { output, work_dir, file } => return backup::restore(&output, &work_dir, &file),
        MastersCommand::AcceptBackup(args) => return accept_backup::run(&args).await,
        MastersCommand::Ls(ListArgs { cluster, output }) => {
            let listed = cluster.group().list().await;
            (cluster, output, listed)
        }
        MastersCommand::Add {
            change,
            master,
            replaces,
        } => {
            let added = change.client().add(&master, replaces.as_deref()).await;
            (change.cluster, change.output, added)
        }
        MastersCommand::Rm { change, master } => {
            let removed = change.client().remove(&master).await;
            if removed.is_ok() {
                eprintln!(
                    "the removed master still has cluster.key; run `proffer access rotate-key` to replace the key"
                );
            }
            (change.cluster, change.output, removed)
        }
        MastersCommand::Transfer { change, master } => {
            let transferred = change.client().transfer(master.as_deref()).await;
            (change.cluster, change.output, transferred)
        }
    };
    let list = result.or_fail(&cluster)?;
    AddressRefresh::now().await;
    if list.leader.is_none() {
        eprintln!("there is no leading master; this list is from a follower");
    }
    Ok(output::print(output.output, &rows(list))?)
}

impl ChangeArgs {
    fn client(&self) -> GroupClient {
        self.cluster.group().change_timeout(Duration::from_secs(self.wait))
    }
}

fn rows(list: MastersList) -> Vec<MasterRow> {
    let row = |master: Master| MasterRow {
        role: match master.role() {
            Role::Unknown => "unknown",
            Role::Voter => "voter",
            Role::Learner => "learner",
            Role::Leaving => "leaving",
        },
        id: master.id.to_string(),
        address: master.address,
        leads: master.leads,
        version: master.version,
        level: master.level,
        reachable: master.reachable,
        behind: master.behind_entries,
        receives_snapshot: master.receives_snapshot,
    };
    list.masters.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Row;

    #[test]
    fn replication_status_is_blank_without_the_leader() {
        let master = |reachable, behind_entries, receives_snapshot| Master {
            id: u64::MAX,
            address: "10.0.0.1:5050".into(),
            version: "1.0.0".into(),
            level: 2,
            role: Role::Learner.into(),
            leads: false,
            reachable,
            behind_entries,
            receives_snapshot,
        };
        let list = MastersList {
            masters: vec![
                master(None, None, None),
                master(Some(true), Some(7), None),
                master(Some(false), Some(7), Some(true)),
            ],
            ..MastersList::default()
        };
        let cells: Vec<Vec<String>> = rows(list).iter().map(Row::cells).collect();
        assert_eq!(
            cells[0][..4],
            ["18446744073709551615", "10.0.0.1:5050", "learner", "no"]
        );
        let last: Vec<&[String]> = cells.iter().map(|cells| &cells[5..]).collect();
        assert_eq!(last, [["-", "-"], ["yes", "7"], ["no", "snapshot"]]);
    }
}
