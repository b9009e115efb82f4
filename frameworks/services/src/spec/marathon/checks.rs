//! Health and readiness checks of an application.

use proffer_proto::Rejection;
use serde_json::{Value, json};

use super::super::fields::FieldReader;
use super::super::{HealthCheck, PortSpec, Probe, ReadinessCheck, ports as ours};
use super::application::{Draft, literal};
use super::ports;

const SECONDS: &str = "a number of seconds";

pub(super) fn convert(fields: &mut FieldReader, draft: &mut Draft) {
    for (index, value) in fields.values("healthChecks").into_iter().enumerate() {
        let path = format!("healthChecks[{index}]");
        if index > 0 {
            draft.leave_out(path, "is one check too many", "one health check");
        } else if let Some(mut fields) = draft.open(&path, value) {
            draft.spec.health = health(&mut fields, &path, draft);
            draft.close(&path, fields);
        }
    }
    for (index, value) in fields.values("readinessChecks").into_iter().enumerate() {
        let path = format!("readinessChecks[{index}]");
        if index > 0 {
            draft.leave_out(path, "is one check too many", "one readiness check");
        } else if let Some(mut fields) = draft.open(&path, value) {
            draft.spec.readiness = readiness(&mut fields, &path, draft);
            draft.close(&path, fields);
        }
    }
}

fn health(fields: &mut FieldReader, path: &str, draft: &mut Draft) -> Option<HealthCheck> {
    let protocol: Option<String> = fields.nullable("protocol", "text");
    let url: Option<String> = fields.nullable("path", "a path");
    let command: Option<Value> = fields.nullable("command", "a map with `value`");
    let times = HealthCheck {
        delay_seconds: fields.nullable("delaySeconds", SECONDS).unwrap_or(15.0),
        interval_seconds: fields.nullable("intervalSeconds", SECONDS).unwrap_or(60.0),
        timeout_seconds: fields.nullable("timeoutSeconds", SECONDS).unwrap_or(20.0),
        grace_seconds: fields.nullable("gracePeriodSeconds", SECONDS).unwrap_or(300.0),
        failures: fields.whole("maxConsecutiveFailures", "a whole number").unwrap_or(3),
        ..HealthCheck::new(Probe::Command(String::new()))
    };
    draft.asks_nothing(fields, path, "ignoreHttp1xx", &json!(false));
    draft.asks_nothing(fields, path, "ipProtocol", &json!("IPv4"));
    let index: Option<usize> = fields.whole("portIndex", "the index of a port");
    let number: Option<u16> = fields.whole("port", "a port");
    let mut port = || port(fields, index, number, draft);
    let probe = match protocol.as_deref().unwrap_or("HTTP") {
        "HTTP" | "MESOS_HTTP" => Probe::Http {
            port: port(),
            path: absolute(url),
        },
        "TCP" | "MESOS_TCP" => Probe::Tcp { port: port() },
        "COMMAND" => {
            let line = command.as_ref().and_then(|command| command["value"].as_str());
            if line.is_none() {
                fields.reject(Rejection::new("command.value", "is missing", "a line for the shell"));
            }
            Probe::Command(literal(line.unwrap_or_default()))
        }
        _ => {
            let accepted = "HTTP, MESOS_HTTP, TCP, MESOS_TCP or COMMAND";
            draft.leave_out(format!("{path}.protocol"), "cannot be honoured", accepted);
            return None;
        }
    };
    if times.failures == 0 {
        let accepted = "1 to 1000, or `readinessChecks`";
        let field = format!("{path}.maxConsecutiveFailures");
        draft.leave_out(field, "is 0: a check without consequence", accepted);
        return None;
    }
    Some(HealthCheck { probe, ..times })
}

fn readiness(fields: &mut FieldReader, path: &str, draft: &mut Draft) -> Option<ReadinessCheck> {
    let _: Option<String> = fields.nullable("name", "text");
    let protocol: Option<String> = fields.nullable("protocol", "text");
    let url: Option<String> = fields.nullable("path", "a path");
    let port: Option<String> = fields.nullable("portName", "the name of a port");
    let port = port.unwrap_or_else(|| "http-api".to_owned());
    let interval_seconds = fields.nullable("intervalSeconds", SECONDS).unwrap_or(30.0);
    let timeout_seconds = fields.nullable("timeoutSeconds", SECONDS).unwrap_or(10.0);
    draft.asks_nothing(fields, path, "preserveLastResponse", &json!(false));
    draft.asks_nothing(fields, path, "httpStatusCodesForReady", &json!([200]));
    if protocol.is_some_and(|protocol| protocol != "HTTP") {
        draft.leave_out(format!("{path}.protocol"), "cannot be honoured", "HTTP");
        return None;
    }
    if let Err(rejection) = ours::named("portName", &port, &draft.spec.ports) {
        fields.reject(rejection);
    }
    Some(ReadinessCheck {
        interval_seconds,
        timeout_seconds,
        ..ReadinessCheck::new(Probe::Http {
            port,
            path: absolute(url),
        })
    })
}

/// Marathon puts a slash before a path that has none.
fn absolute(path: Option<String>) -> String {
    let path = path.unwrap_or_default();
    if path.starts_with('/') {
        path
    } else {
        format!("/{path}")
    }
}

/// The name of the port that is asked: the first, unless an index or a number says which. Empty where there is none, which is
/// noted.
fn port(fields: &mut FieldReader, index: Option<usize>, number: Option<u16>, draft: &mut Draft) -> String {
    if let Some(number) = number.filter(|number| *number != 0) {
        return ports::fixed(draft, number);
    }
    let ports: &[PortSpec] = &draft.spec.ports;
    let found = ports.get(index.unwrap_or(0)).map(|port| port.name.clone());
    if found.is_none() && !fields.has_problem("portIndex") && !fields.has_problem("port") {
        let accepted = format!("the index of one of the {} ports, or `port` with a number", ports.len());
        fields.reject(Rejection::new("portIndex", "is no port of the application", accepted));
    }
    found.unwrap_or_default()
}
