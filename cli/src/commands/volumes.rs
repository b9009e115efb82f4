//! `proffer volumes`: lists, creates, resizes, exports, imports and destroys persistent volumes.

mod client;
#[cfg(feature = "services")]
mod copy;
mod export;
mod import;
mod progress;

use std::collections::BTreeSet;
use std::path::PathBuf;

use proffer_proto::permissions::shell_word;
use proffer_proto::resources::Resources;
use proffer_proto::v1::master::call::{CreateVolumes, DestroyVolumes, GrowVolume, ShrinkVolume, Type};
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::resource::reservation_info;
use proffer_proto::v1::{Resource, master::Call, value};
use proffer_sdk::operations;
use serde::Serialize;

use self::client::VolumeClient;
pub(crate) use self::client::VolumeRef;
#[cfg(feature = "services")]
pub(crate) use self::copy::copy;
use super::reservations::reserved;
use super::{ClusterArgs, ListArgs, OnCluster, OrFail, OutputArgs, agents, print_list};
use crate::exit::Failure;
use crate::output::columns;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum VolumesCommand {
    /// List persistent volumes.
    Ls(ListArgs),
    /// Create a persistent volume from disk space that is reserved for its role.
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        volume: VolumeArgs,
        /// Size in MiB.
        #[arg(long, value_name = "MIB")]
        size: f64,
        /// Default path in containers; a relative path is below the sandbox.
        #[arg(long, default_value = "volume", value_name = "PATH")]
        path: String,
    },
    /// Delete a persistent volume and its data. No task may use it.
    Destroy {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        volume: VolumeArgs,
    },
    /// Enlarge a persistent volume with disk space that is reserved for its role.
    Grow {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        volume: VolumeArgs,
        /// Size to add, in MiB.
        #[arg(long, value_name = "MIB")]
        by: f64,
    },
    /// Shrink a persistent volume.
    Shrink {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        volume: VolumeArgs,
        /// Size to remove, in MiB.
        #[arg(long, value_name = "MIB")]
        by: f64,
    },
    /// Write the files of a persistent volume as a tar archive. No task may use the volume.
    Export(OnCluster<export::ExportArgs>),
    /// Fill a persistent volume from a tar archive. No task may use the volume.
    Import(OnCluster<import::ImportArgs>),
}

/// The arguments that `export` and `import` share.
#[derive(Debug, clap::Args)]
struct TransferArgs {
    #[command(flatten)]
    volume: VolumeArgs,
    /// File with the agent's token. By default authenticated callers get a scoped token from the masters; other callers
    /// use the agent's own token file, which root can read on that machine.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// Identifies a volume.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct VolumeArgs {
    /// Agent: its id, a unique prefix of the id, or its host name.
    agent: String,
    /// Id of the volume; unique per role and agent.
    volume: String,
    /// Role of the volume.
    #[arg(long)]
    role: String,
}

#[derive(Debug, Serialize)]
struct VolumeRow {
    id: String,
    role: String,
    agent: String,
    hostname: String,
    size_mib: f64,
    path: String,
    state: &'static str,
}

columns!(row: VolumeRow {
    "ID" => row.id,
    "ROLE" => row.role,
    "AGENT" => row.agent,
    "HOST" => row.hostname,
    "MIB" => row.size_mib,
    "PATH" => row.path,
    "STATE" => row.state,
} terminal {
    "ID" => row.id,
    "STATE" => row.state,
    "SIZE" => super::resources::amount("disk", row.size_mib, None),
    "ROLE" => row.role,
    "HOST" => row.hostname,
    "PATH" => row.path,
} optional ["PATH"]);

pub(crate) async fn run(command: VolumesCommand) -> Result<(), Failure> {
    let (cluster, target) = match &command {
        VolumesCommand::Ls(ListArgs { cluster, output }) => return list(cluster, output).await,
        VolumesCommand::Create { cluster, volume, .. }
        | VolumesCommand::Destroy { cluster, volume }
        | VolumesCommand::Grow { cluster, volume, .. }
        | VolumesCommand::Shrink { cluster, volume, .. } => (cluster, volume),
        VolumesCommand::Export(OnCluster { cluster, args }) => (cluster, &args.transfer.volume),
        VolumesCommand::Import(OnCluster { cluster, args }) => (cluster, &args.transfer.volume),
    };
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let agent_id = agents::find(&agents, &target.agent)?;
    let agent = agents::registered(&agents, &agent_id);
    let volume = || find(agent, target);
    let reference = VolumeRef {
        agent_id: agent_id.value.clone(),
        role: target.role.clone(),
        id: target.volume.clone(),
    };
    let client = |token_file| VolumeClient::new(cluster, &agents, &reference, token_file);
    let mut call = Call::default();
    match &command {
        VolumesCommand::Create { size, path, .. } => {
            let disk = reserved_disk(agent, &target.role, *size)?;
            call.set_type(Type::CreateVolumes);
            call.create_volumes = Some(CreateVolumes {
                agent_id,
                volumes: vec![operations::volume(disk, &target.volume, path)],
            });
        }
        VolumesCommand::Destroy { .. } => {
            call.set_type(Type::DestroyVolumes);
            call.destroy_volumes = Some(DestroyVolumes {
                agent_id,
                volumes: vec![volume()?],
            });
        }
        VolumesCommand::Grow { by, .. } => {
            let volume = volume()?;
            let addition = Resource {
                disk: None,
                scalar: Some(value::Scalar { value: *by }),
                ..volume.clone()
            };
            call.set_type(Type::GrowVolume);
            call.grow_volume = Some(GrowVolume {
                agent_id: Some(agent_id),
                volume,
                addition,
            });
        }
        VolumesCommand::Shrink { by, .. } => {
            call.set_type(Type::ShrinkVolume);
            call.shrink_volume = Some(ShrinkVolume {
                agent_id: Some(agent_id),
                volume: volume()?,
                subtract: value::Scalar { value: *by },
            });
        }
        VolumesCommand::Export(OnCluster { args, .. }) => {
            return export::run(&client(args.transfer.token_file.as_deref())?, args).await;
        }
        VolumesCommand::Import(OnCluster { args, .. }) => {
            return import::run(&client(args.transfer.token_file.as_deref())?, args).await;
        }
        VolumesCommand::Ls(_) => {}
    }
    operator.submit(call).await.or_fail(cluster)?;
    if matches!(command, VolumesCommand::Destroy { .. })
        && let Some(release) = release_command(&reference.agent_id, &volume()?)
    {
        eprintln!("the volume's disk space stays reserved; `{release}` releases it");
    }
    Ok(())
}

/// Returns the command that releases the disk space of a destroyed volume, unless its reservation is static.
fn release_command(agent_id: &str, volume: &Resource) -> Option<String> {
    let reservation = volume.reservations.last()?;
    let (size, role) = (volume.scalar.as_ref()?.value, shell_word(reservation.role()));
    let id = reservation.id.as_ref().map(|id| format!(" --id {}", shell_word(id)));
    let command = format!("proffer unreserve {} disk:{size} --role {role}", shell_word(agent_id));
    (reservation.r#type() == reservation_info::Type::Dynamic).then(|| command + &id.unwrap_or_default())
}

/// Returns a disk resource of this size from the role's static or dynamic reservations.
fn reserved_disk(agent: Option<&Agent>, role: &str, mebibytes: f64) -> Result<Resource, Failure> {
    let total = agent.and_then(|agent| Resources::from_wire(&agent.total_resources).ok());
    let static_disk = total.unwrap_or_default().unallocate().filter(|entry| {
        entry.key().reservation_role() == Some(role)
            && entry.key().volume_id().is_none()
            && entry.key().disk().is_none()
    });
    let all = reserved(agent, role, None) + static_disk.filter(|entry| !entry.key().is_converted());
    let is_large_enough = |resource: &Resource| {
        let size = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
        resource.name == "disk" && size >= mebibytes
    };
    let found = all.to_wire().into_iter().find(is_large_enough);
    let scalar = Some(value::Scalar { value: mebibytes });
    found.map(|disk| Resource { scalar, ..disk }).ok_or_else(|| {
        let id = agent.and_then(|agent| agent.agent_info.id.as_ref());
        let text = format!(
            "the agent has less than {mebibytes} MiB of disk reserved for `{role}`; reserve it first with `proffer reserve {} \
             disk:{mebibytes} --role {}`",
            id.map_or("AGENT", |id| &id.value),
            shell_word(role)
        );
        Failure::not_found(text)
    })
}

fn volumes(agent: &Agent) -> impl Iterator<Item = &Resource> {
    let volume = |resource: &&Resource| operations::volume_id(resource).is_some();
    agent.total_resources.iter().filter(volume)
}

fn role_of(resource: &Resource) -> &str {
    resource.reservations.last().map_or("", |layer| layer.role())
}

fn find(agent: Option<&Agent>, target: &VolumeArgs) -> Result<Resource, Failure> {
    let is_target =
        |volume: &&Resource| operations::volume_id(volume) == Some(&target.volume) && role_of(volume) == target.role;
    let found = agent.into_iter().flat_map(volumes).find(is_target);
    found.cloned().ok_or_else(|| {
        let text = format!(
            "the role `{}` has no volume `{}` on that agent; `proffer volumes ls` lists them",
            target.role, target.volume
        );
        Failure::not_found(text)
    })
}

async fn list(cluster: &ClusterArgs, output: &OutputArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let problems = operator.agent_problems().await.or_fail(cluster)?.into_iter();
    let lost = problems.filter(|problem| problem.kind == "volume-lost");
    let lost: BTreeSet<_> = lost
        .filter_map(|lost| Some((lost.agent_id, lost.role?, lost.volume_id?)))
        .collect();
    let rows = agents.agents.iter().flat_map(|agent| {
        volumes(agent).map(|volume| {
            let is_in = |list: &[Resource]| {
                list.iter().any(|other| {
                    operations::volume_id(other) == operations::volume_id(volume) && role_of(other) == role_of(volume)
                })
            };
            let mount = volume.disk.as_ref().and_then(|disk| disk.volume.as_ref());
            VolumeRow {
                id: operations::volume_id(volume).unwrap_or_default().to_owned(),
                role: role_of(volume).to_owned(),
                agent: agent.agent_info.id.clone().unwrap_or_default().value,
                hostname: agent.agent_info.hostname.clone(),
                size_mib: volume.scalar.as_ref().map_or(0.0, |scalar| scalar.value),
                path: mount.map(|mount| mount.container_path.clone()).unwrap_or_default(),
                state: match (is_in(&agent.allocated_resources), is_in(&agent.offered_resources)) {
                    (true, _) => "used",
                    (_, true) => "offered",
                    _ => "free",
                },
            }
        })
    });
    let mut rows: Vec<VolumeRow> = rows.collect();
    for row in &mut rows {
        if lost.contains(&(row.agent.clone(), row.role.clone(), row.id.clone())) {
            row.state = "lost";
        }
    }
    print_list(output, &rows, &operator)?;

    let unlisted = agents::unreachable(&agents).chain(&agents.recovered_agents);
    if let Some(hosts) = super::abbreviated_list(unlisted.map(|agent| agent.hostname.as_str())) {
        eprintln!("this list lacks the volumes of unreachable agents: {hosts}");
    }
    Ok(())
}
