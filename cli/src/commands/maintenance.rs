//! `proffer maintenance`: schedules, starts and stops maintenance of machines.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use proffer_proto::permissions::shell_word;
use proffer_proto::v1::allocator::inverse_offer_status::Status;
use proffer_proto::v1::maintenance::{Schedule, Window};
use proffer_proto::v1::{DurationInfo, MachineId, TimeInfo, Unavailability};
use proffer_units::{format_duration, unix_time};
use serde::Serialize;

use super::{ClusterArgs, ListArgs, OrFail, OutputArgs, maintenance_guard, print_list};
use crate::exit::Failure;
use crate::output::{columns, or_dash};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// List scheduled maintenance with its times, remaining tasks, and responses of frameworks.
    Ls(ListArgs),
    /// Schedule maintenance of machines; frameworks are asked to move their tasks first.
    Schedule {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Machines: host names or IP addresses of their agents.
        #[arg(required = true, value_name = "MACHINE")]
        machines: Vec<String>,
        /// Seconds until the maintenance starts.
        #[arg(long = "in", default_value_t = 0, value_name = "DURATION", value_parser = crate::times::parse_seconds_u32)]
        delay: u32,
        /// Duration in seconds; unknown by default.
        #[arg(long = "for", value_name = "DURATION", value_parser = crate::times::parse_seconds_u32)]
        duration: Option<u32>,
        /// Do not warn about machines without a known agent.
        #[arg(long)]
        force: bool,
    },
    /// Cancel scheduled maintenance.
    Unschedule {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Machines: host names or IP addresses of their agents.
        #[arg(required = true, value_name = "MACHINE")]
        machines: Vec<String>,
    },
    /// Start the maintenance of scheduled machines: their agents are removed with their tasks and volumes.
    Start {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Machines, as they were scheduled.
        #[arg(required = true, value_name = "MACHINE")]
        machines: Vec<String>,
        /// Start even if members of a service run there, or persistent volumes would be lost.
        #[arg(long)]
        force: bool,
    },
    /// End the maintenance: agents can register again.
    Stop {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Machines, as they were scheduled.
        #[arg(required = true, value_name = "MACHINE")]
        machines: Vec<String>,
    },
}

#[derive(Debug, Default, Serialize)]
struct MachineRow {
    machine: String,
    state: &'static str,
    /// Start of the window, as Unix time in milliseconds.
    from_ms: Option<i64>,
    for_seconds: Option<i64>,
    accepted: Vec<String>,
    declined: Vec<String>,
    #[serde(rename = "asked")]
    unanswered: Vec<String>,
    /// Number of agents on the machine; `running` counts their tasks and executors. Both are `None` if the machine is
    /// down or the master does not report them.
    agents: Option<u32>,
    running: Option<u32>,
}

impl MachineRow {
    /// Returns the time until the window starts.
    fn time_until_start(&self) -> Option<Duration> {
        let from = Duration::from_millis(u64::try_from(self.from_ms?).ok()?);
        Some(from.saturating_sub(unix_time::now()))
    }

    /// Returns the value of the STATE column.
    fn displayed_state(&self) -> &'static str {
        match (self.state, self.agents, self.running) {
            ("down", ..) => "down",
            (_, Some(0), _) => "no agent",
            (_, _, Some(0)) => "empty",
            _ if self.time_until_start().is_some_and(|remaining| !remaining.is_zero()) => "planned",
            _ => self.state,
        }
    }
}

columns!(row: MachineRow {
    "MACHINE" => row.machine,
    "STATE" => row.displayed_state(),
    "RUNNING" => or_dash(row.running),
    "IN" => or_dash(row.time_until_start().map(format_duration)),
    "FOR" => or_dash(row.for_seconds.and_then(|span| Some(format_duration(Duration::from_secs(span.try_into().ok()?))))),
    "ACCEPTED" => row.accepted.join(","),
    "DECLINED" => row.declined.join(","),
    "ASKED" => row.unanswered.join(","),
} optional ["ACCEPTED"]);

pub(crate) async fn run(command: MaintenanceCommand) -> Result<(), Failure> {
    match command {
        MaintenanceCommand::Ls(ListArgs { cluster, output }) => list(&cluster, &output).await,
        MaintenanceCommand::Schedule {
            cluster,
            machines,
            delay,
            duration,
            force,
        } => {
            let nanoseconds = |span: Duration| i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
            let start = unix_time::now() + Duration::from_secs(delay.into());
            let unavailability = Unavailability {
                start: TimeInfo {
                    nanoseconds: nanoseconds(start),
                },
                duration: duration.map(|seconds| DurationInfo {
                    nanoseconds: nanoseconds(Duration::from_secs(seconds.into())),
                }),
            };
            update_schedule(&cluster, &machines, Some(unavailability)).await?;
            if !force {
                warn_without_agent(&cluster, &machines).await;
            }
            #[cfg(feature = "jobs")]
            maintenance_guard::warn_about_results(&cluster, &resolve_machines(&cluster, &machines).await).await;
            Ok(())
        }
        MaintenanceCommand::Unschedule { cluster, machines } => update_schedule(&cluster, &machines, None).await,
        MaintenanceCommand::Start {
            cluster,
            machines,
            force,
        } => {
            let machines = resolve_machines(&cluster, &machines).await;
            if !force {
                maintenance_guard::check(&cluster, &machines).await?;
            }
            #[cfg(feature = "jobs")]
            maintenance_guard::warn_about_results(&cluster, &machines).await;
            cluster.operator().start_maintenance(machines).await.or_fail(&cluster)
        }
        MaintenanceCommand::Stop { cluster, machines } => {
            let machines = resolve_machines(&cluster, &machines).await;
            cluster.operator().stop_maintenance(machines).await.or_fail(&cluster)
        }
    }
}

/// Warns about scheduled machines without an agent, which usually means a typo.
async fn warn_without_agent(cluster: &ClusterArgs, machines: &[String]) {
    let mut operator = cluster.operator();
    // The schedule has already changed, so an error here must not fail the command.
    let Ok(status) = operator.get_maintenance_status().await else {
        return;
    };
    let machines = resolve_machines(cluster, machines).await;
    for machine in status.draining_machines {
        if machine.agents == Some(0) && machines.contains(&machine.id) {
            eprintln!(
                "warning: no agent is known on {}; `proffer agents` lists the hosts, and `proffer maintenance \
                 unschedule {}` cancels",
                format_machine(&machine.id),
                shell_word(machine.id.hostname.as_deref().unwrap_or(machine.id.ip()))
            );
        }
    }
}

/// Resolves the names of machines. An address counts as a host name if it was scheduled as one, or if it is the host
/// name of an agent and no agent connects from it, as in `proffer dev`.
async fn resolve_machines(cluster: &ClusterArgs, names: &[String]) -> Vec<MachineId> {
    let mut machines = parse_machines(names);
    if machines.iter().all(|machine| machine.ip.is_none()) {
        return machines;
    }
    // The call that follows reports any error.
    let mut operator = cluster.operator();
    let Ok(schedule) = operator.get_maintenance_schedule().await else {
        return machines;
    };
    let agents = operator.get_agents().await.unwrap_or_default().agents;
    let is_scheduled = |machine: &MachineId| {
        schedule
            .windows
            .iter()
            .any(|window| window.machine_ids.contains(machine))
    };
    let has_agent = |machine: &MachineId| {
        let mut agents = agents.iter();
        agents.any(|agent| maintenance_guard::matches(machine, &agent.agent_info, agent.pid()))
    };
    for machine in machines.iter_mut().filter(|machine| machine.ip.is_some()) {
        let by_name = MachineId {
            hostname: machine.ip.clone(),
            ip: None,
        };
        if !is_scheduled(machine) && (is_scheduled(&by_name) || !has_agent(machine) && has_agent(&by_name)) {
            *machine = by_name;
        }
    }
    machines
}

/// Parses each machine as an IP address, or else as a host name.
fn parse_machines(machines: &[String]) -> Vec<MachineId> {
    let parse_machine = |text: &String| match text.parse::<IpAddr>() {
        Ok(_) => MachineId {
            hostname: None,
            ip: Some(text.clone()),
        },
        Err(_) => MachineId {
            hostname: Some(text.clone()),
            ip: None,
        },
    };
    machines.iter().map(parse_machine).collect()
}

/// Read-modify-write of the schedule, which the API treats as one document.
async fn update_schedule(
    cluster: &ClusterArgs,
    machines: &[String],
    unavailability: Option<Unavailability>,
) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let mut windows = operator.get_maintenance_schedule().await.or_fail(cluster)?.windows;
    let machine_ids = resolve_machines(cluster, machines).await;
    let is_scheduled = |machine: &MachineId| windows.iter().any(|window| window.machine_ids.contains(machine));
    if unavailability.is_none()
        && let Some(unknown) = machine_ids.iter().find(|machine| !is_scheduled(machine))
    {
        let text = format!(
            "{} is not in the schedule; `proffer maintenance ls` shows it",
            format_machine(unknown)
        );
        return Err(Failure::not_found(text));
    }
    for window in &mut windows {
        window.machine_ids.retain(|machine| !machine_ids.contains(machine));
    }
    windows.retain(|window| !window.machine_ids.is_empty());
    windows.extend(unavailability.map(|unavailability| Window {
        machine_ids,
        unavailability,
    }));
    let result = operator.update_maintenance_schedule(Schedule { windows }).await;
    result.or_fail(cluster)
}

fn format_machine(machine: &MachineId) -> String {
    match (machine.hostname(), machine.ip()) {
        (name, "") => name.to_owned(),
        ("", ip) => ip.to_owned(),
        (name, ip) => format!("{name} ({ip})"),
    }
}

async fn list(cluster: &ClusterArgs, output: &OutputArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let schedule = operator.get_maintenance_schedule().await.or_fail(cluster)?;
    let status = operator.get_maintenance_status().await.or_fail(cluster)?;
    let mut rows = BTreeMap::new();
    for window in &schedule.windows {
        for machine in &window.machine_ids {
            let down = status.down_machines.contains(machine);
            let row = MachineRow {
                machine: format_machine(machine),
                state: if down { "down" } else { "draining" },
                from_ms: Some(window.unavailability.start.nanoseconds / 1_000_000),
                for_seconds: window
                    .unavailability
                    .duration
                    .map(|span| span.nanoseconds / 1_000_000_000),
                ..MachineRow::default()
            };
            rows.insert(format_machine(machine), row);
        }
    }
    for machine in status.draining_machines {
        let Some(row) = rows.get_mut(&format_machine(&machine.id)) else {
            continue;
        };
        (row.agents, row.running) = (machine.agents, machine.running);
        for response in machine.statuses {
            let framework = response.framework_id.value.clone();
            match response.status() {
                Status::Accept => row.accepted.push(framework),
                Status::Decline => row.declined.push(framework),
                Status::Unknown => row.unanswered.push(framework),
            }
        }
    }
    let rows: Vec<MachineRow> = rows.into_values().collect();
    print_list(output, &rows, &operator)
}
