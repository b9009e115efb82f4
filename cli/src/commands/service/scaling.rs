//! The lines of `proffer service show` about autoscaled and per-agent services.

use std::time::Duration;

use proffer_pages::text::plain;
use proffer_units::{format_duration, unix_time};
use serde_json::Value;

use crate::commands::workload::items;

/// Describes how the number of instances is chosen, unless it is fixed.
pub(super) fn notes(service: &Value) -> Vec<String> {
    match service["spec"]["instances"].is_string() {
        true => per_agent(service),
        false => autoscale(service),
    }
}

fn per_agent(service: &Value) -> Vec<String> {
    let unschedulable = items(&service["instances"]).filter(|instance| instance["assignment"]["schedulable"] == false);
    let unschedulable = unschedulable.map(|instance| {
        let (id, host) = (text(&service["spec"]["id"]), text(&instance["host"]));
        let index = &instance["index"];
        format!("{id}.{index} is not updated or restarted while its agent {host} is deactivated or unreachable")
    });
    let summary = format!("one instance on each matching agent: {} wanted", service["wanted"]);
    std::iter::once(summary).chain(unschedulable).collect()
}

fn autoscale(service: &Value) -> Vec<String> {
    let (policy, status) = (&service["spec"]["autoscale"], &service["autoscale"]);
    if !status.is_object() {
        return Vec::new();
    }
    let source = match policy["metric"].is_object() {
        true => "the reported metric",
        false => "CPU use relative to the request",
    };
    let mut lines = vec![
        format!(
            "autoscales from {} to {} instances by {source}",
            policy["min"], policy["max"]
        ),
        format!(
            "load {}, target {}, {} of {} instances measured: {}",
            number(&status["value"]),
            number(&status["target"]),
            status["measured"],
            service["wanted"],
            text(&status["reason"])
        ),
    ];
    if status["sample_error"].is_string() {
        lines.push(format!("no sample from {}", text(&status["sample_error"])));
    }
    let decision = &status["last_decision"];
    if let Some(at_ms) = decision["at_ms"].as_u64() {
        let age = format_duration(unix_time::now().saturating_sub(Duration::from_millis(at_ms)));
        let (from, to, load) = (&decision["from"], &decision["to"], number(&decision["value"]));
        lines.push(format!(
            "scaled {age} ago from {from} to {to} instances at a load of {load}"
        ));
    }
    lines
}

/// Formats a number with up to two decimals, or three if it is below 0.1.
fn number(value: &Value) -> String {
    let rounded = value.as_f64().map(|value| {
        let scale = if value < 0.1 { 1_000.0 } else { 100.0 };
        (value * scale).round() / scale
    });
    rounded.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

fn text(value: &Value) -> String {
    plain(value.as_str().unwrap_or_default())
}
