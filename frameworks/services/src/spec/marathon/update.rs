//! Conversion of Marathon's backoff, unreachable strategy and upgrade strategy.

use proffer_proto::Rejection;
use serde_json::Value;

use super::super::fields::{FieldReader, describe_value};
use super::super::{Backoff, Partition, ServiceSpec, UpdatePolicy};
use super::application::DraftSpec;

pub(super) fn convert(fields: &mut FieldReader, draft: &mut DraftSpec) {
    convert_backoff(fields, draft);
    convert_unreachable_strategy(fields, draft);
    convert_upgrade_strategy(fields, draft);
}

fn convert_backoff(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let seconds = "a number of seconds from 0 to 86400";
    let mut read_seconds = |name: &'static str, default: f64| {
        let value = fields.nullable(name, seconds).unwrap_or(default);
        if !(0.0..=86_400.0).contains(&value) {
            fields.reject(Rejection::new(name, format!("is {value}"), seconds));
            return default;
        }
        value
    };
    let initial = read_seconds("backoffSeconds", 1.0);
    let max = read_seconds("maxLaunchDelaySeconds", 300.0);
    draft.spec.backoff = Backoff {
        initial_ms: (initial.min(max) * 1_000.0) as u64,
        max_ms: (max * 1_000.0) as u64,
        factor: fields
            .nullable("backoffFactor", "a number of at least 1")
            .unwrap_or(1.15),
        ..Backoff::default()
    };
}

fn convert_unreachable_strategy(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let accepted = "\"disabled\", or a map with `inactiveAfterSeconds`";
    match fields.nullable::<Value>("unreachableStrategy", accepted) {
        // By default, an instance with persistent volumes is not replaced, but waits for its agent.
        None if draft.spec.is_stateful() => draft.spec.partition = Partition::Keep,
        None => {}
        Some(Value::String(text)) if text == "disabled" => draft.spec.partition = Partition::Keep,
        Some(value @ Value::Object(_)) => {
            let path = "unreachableStrategy";
            let Some(mut fields) = draft.begin_object(path, value) else {
                return;
            };
            let after: Option<f64> = fields.nullable("inactiveAfterSeconds", "a number of seconds");
            // `expungeAfterSeconds` is ignored, because the scheduler gives up an unreachable task as soon as it
            // replaces the task.
            let _: Option<f64> = fields.nullable("expungeAfterSeconds", "a number of seconds");
            draft.finish_object(path, fields);
            draft.spec.partition = Partition::Replace {
                replace_after_seconds: after.unwrap_or(0.0),
            };
        }
        Some(other) => {
            let problem = format!("is {}", describe_value(&other));
            fields.reject(Rejection::new("unreachableStrategy", problem, accepted));
        }
    }
}

/// Converts `upgradeStrategy`. Marathon's default sets both `minimumHealthCapacity` and `maximumOverCapacity` to 1,
/// which starts new instances before old ones stop. For some applications such an additional (*surge*) instance can
/// never be placed. Their `over_capacity` is left unset, so that instances are replaced one at a time.
fn convert_upgrade_strategy(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let path = "upgradeStrategy";
    let value: Option<Value> = fields.nullable(path, "a map");
    let (mut minimum, mut over_capacity) = if draft.spec.is_stateful() {
        (0.5, 0.0)
    } else {
        (1.0, 1.0)
    };
    if let Some(mut fields) = value.and_then(|value| draft.begin_object(path, value)) {
        let share = "a fraction from 0 to 1";
        minimum = fields.nullable("minimumHealthCapacity", share).unwrap_or(minimum);
        over_capacity = fields.nullable("maximumOverCapacity", share).unwrap_or(over_capacity);
        draft.finish_object(path, fields);
    }
    let no_surge = cannot_surge(&draft.spec);
    // If all instances must stay healthy and no additional one may run, none can be replaced. Marathon then runs one
    // additional instance anyway. An unset `over_capacity` also allows that.
    let cannot_progress = minimum == 1.0 && over_capacity == 0.0;
    draft.spec.update = UpdatePolicy {
        minimum_healthy: (!no_surge || minimum != 1.0).then_some(minimum),
        over_capacity: (!no_surge && !cannot_progress).then_some(over_capacity),
        ..UpdatePolicy::default()
    };
}

/// Returns true if instances need something exclusive, such as a fixed port or a volume, so that no additional instance
/// can be placed during an update.
fn cannot_surge(spec: &ServiceSpec) -> bool {
    spec.is_stateful()
        || spec.gpus > 0
        || spec.ports.iter().any(|port| port.port != 0)
        || spec.constraints.iter().any(|rule| rule.operator.limits_count())
}
