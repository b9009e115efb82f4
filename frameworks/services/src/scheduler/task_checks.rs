//! The health and readiness checks of an instance's tasks.

use proffer_proto::internal::checks::{Headers, PUBLISHED_PORTS_LABEL, TLS_LABEL};
use proffer_proto::secrets;
use proffer_proto::v1::{
    CheckInfo, CommandInfo, Environment, HealthCheck, Label, TaskInfo, check_info, environment, health_check,
};
use proffer_task_spec::task_info::{plain_variable, secret_variable};

use crate::placeholders::{InstanceContext, fill, fill_secret, generated_names, secret_names};
use crate::spec::env::secret_of;
use crate::spec::{self, Probe, Scheme, ServiceSpec};

/// The delay and the interval of the check that finds a server on loopback, for a service without a readiness check.
const LISTENER_CHECK_SECONDS: f64 = 2.0;

/// Adds the checks to a task, with their options.
pub(super) fn add(
    task: &mut TaskInfo,
    health: Option<&spec::HealthCheck>,
    readiness: Option<&spec::ReadinessCheck>,
    context: &InstanceContext<'_>,
) {
    if let Some(check) = health {
        task.health_check = Some(health_check(check, context));
        add_headers(task, Headers::OF_HEALTH_CHECK, &check.probe, context);
    }
    if let Some(check) = readiness {
        task.check = Some(readiness_check(check, context));
        add_headers(task, Headers::OF_CHECK, &check.probe, context);
        if let Probe::Http {
            scheme: Scheme::Https, ..
        } = check.probe
        {
            add_label(task, TLS_LABEL, "true".to_owned());
        }
    }
}

/// Lets the agent test that the main task is reachable at its published address. A per-agent service may serve only its
/// own host, and so may one whose readiness check is a command.
pub(super) fn add_listener_test(task: &mut TaskInfo, spec: &ServiceSpec, context: &InstanceContext<'_>) {
    let has_command = spec
        .readiness
        .as_ref()
        .is_some_and(|check| check.probe.port().is_none());
    let has_own_network = !spec::network::infos(spec.network.as_deref(), &spec.port_mappings, context.ports).is_empty();
    if context.ports.is_empty() || spec.per_agent || has_command || has_own_network {
        return;
    }
    let ports = Vec::from_iter(context.ports.iter().map(|port| port.port.to_string()));
    add_label(task, PUBLISHED_PORTS_LABEL, ports.join(","));
    let carrier = spec::ReadinessCheck {
        delay_seconds: LISTENER_CHECK_SECONDS,
        interval_seconds: LISTENER_CHECK_SECONDS,
        ..spec::ReadinessCheck::new(Probe::Command("true".to_owned()))
    };
    task.check.get_or_insert_with(|| readiness_check(&carrier, context));
}

fn add_label(task: &mut TaskInfo, key: &str, value: String) {
    task.labels.get_or_insert_default().labels.push(Label {
        key: key.to_owned(),
        value: Some(value),
    });
}

fn add_headers(task: &mut TaskInfo, headers: Headers, probe: &Probe, context: &InstanceContext<'_>) {
    let (names, values): (Vec<&str>, Vec<&String>) =
        probe.headers().map(|(name, value)| (name.as_str(), value)).unzip();
    if names.is_empty() {
        return;
    }
    add_label(task, headers.label, names.join(","));
    let environment = task.command.get_or_insert_default().environment.get_or_insert_default();
    for (position, value) in values.into_iter().enumerate() {
        environment
            .variables
            .push(variable(&headers.variable(position), value, context));
    }
}

/// Builds a variable from a template or from a reference to a secret.
pub(super) fn variable(name: &str, value: &str, context: &InstanceContext<'_>) -> environment::Variable {
    match secret_of(value) {
        Some(secret) => secret_variable(name, secrets::reference(secret)),
        None if has_generated(value) || secret_names(value).next().is_some() => {
            secret_variable(name, fill_secret(value, context))
        }
        None => plain_variable(name, fill(value, context)),
    }
}

fn has_generated(template: &str) -> bool {
    generated_names(template).next().is_some()
}

fn health_check(check: &spec::HealthCheck, context: &InstanceContext<'_>) -> Box<HealthCheck> {
    let mut info = HealthCheck {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        grace_period_seconds: Some(check.grace_seconds),
        consecutive_failures: Some(check.failures),
        ..HealthCheck::default()
    };
    let port = probed_port(&check.probe, context);
    let kind = match &check.probe {
        Probe::Command(line) => {
            info.command = Some(health_command(line, context));
            health_check::Type::Command
        }
        Probe::Http { path, scheme, .. } => {
            let http = info.http.get_or_insert_default();
            http.scheme = (!scheme.is_http()).then(|| "https".to_owned());
            (http.port, http.path) = (port, Some(path.clone()));
            health_check::Type::Http
        }
        Probe::Tcp { .. } => {
            info.tcp.get_or_insert_default().port = port;
            health_check::Type::Tcp
        }
        Probe::Grpc { service, .. } => {
            let grpc = info.grpc.get_or_insert_default();
            (grpc.port, grpc.service) = (port, Some(service.clone()));
            health_check::Type::Grpc
        }
    };
    info.r#type = Some(kind.into());
    Box::new(info)
}

fn readiness_check(check: &spec::ReadinessCheck, context: &InstanceContext<'_>) -> Box<CheckInfo> {
    let mut info = CheckInfo {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        ..CheckInfo::default()
    };
    let port = probed_port(&check.probe, context);
    let kind = match &check.probe {
        Probe::Command(line) => {
            let command = shell_command(line, context);
            info.command = Some(check_info::Command { command });
            check_info::Type::Command
        }
        Probe::Http { path, .. } => {
            let path = Some(path.clone());
            info.http = Some(check_info::Http { port, path });
            check_info::Type::Http
        }
        Probe::Tcp { .. } => {
            info.tcp = Some(check_info::Tcp { port });
            check_info::Type::Tcp
        }
        Probe::Grpc { service, .. } => {
            let service = Some(service.clone());
            info.grpc = Some(check_info::Grpc { port, service });
            check_info::Type::Grpc
        }
    };
    info.r#type = Some(kind.into());
    Box::new(info)
}

/// Builds the command of a health check. The masters' task lists show health checks, so a line with generated values is
/// passed in a secret variable.
fn health_command(line: &str, context: &InstanceContext<'_>) -> CommandInfo {
    if !has_generated(line) {
        return shell_command(line, context);
    }
    let line = secrets::of(fill(line, context).as_bytes());
    CommandInfo {
        environment: Some(Environment {
            variables: vec![secret_variable("PROFFER_HEALTH_CHECK", line)],
        }),
        ..shell_command(r#"eval "$PROFFER_HEALTH_CHECK""#, context)
    }
}

fn shell_command(line: &str, context: &InstanceContext<'_>) -> CommandInfo {
    CommandInfo {
        shell: Some(true),
        value: Some(fill(line, context)),
        ..Default::default()
    }
}

/// The port number for the port name in a probe. Validation has ensured that the port exists.
fn probed_port(probe: &Probe, context: &InstanceContext<'_>) -> u32 {
    let port = context
        .ports
        .iter()
        .find(|port| probe.port() == Some(port.name.as_str()));
    port.map_or(0, |port| port.port.into())
}
