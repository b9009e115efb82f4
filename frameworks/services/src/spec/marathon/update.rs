//! Conversion of Marathon's backoff, unreachable strategy and upgrade strategy.

use proffer_proto::Rejection;
use serde_json::Value;

use super::super::fields::{FieldReader, describe_value};
use super::super::{Backoff, Operator, Partition, ServiceSpec, UpdatePolicy};
use super::application::Draft;

pub(super) fn convert(fields: &mut FieldReader, draft: &mut Draft) {
    backoff(fields, draft);
    partition(fields, draft);
    update(fields, draft);
}

fn backoff(fields: &mut FieldReader, draft: &mut Draft) {
    let seconds = "a number of seconds from 0 to 86400";
    let mut limited = |name: &'static str, usual: f64| {
        let value = fields.nullable(name, seconds).unwrap_or(usual);
        if !(0.0..=86_400.0).contains(&value) {
            fields.reject(Rejection::new(name, format!("is {value}"), seconds));
            return usual;
        }
        value
    };
    let first = limited("backoffSeconds", 1.0);
    let max = limited("maxLaunchDelaySeconds", 300.0);
    draft.spec.backoff = Backoff {
        initial_ms: (first.min(max) * 1_000.0) as u64,
        max_ms: (max * 1_000.0) as u64,
        factor: fields
            .nullable("backoffFactor", "a number of at least 1")
            .unwrap_or(1.15),
        ..Backoff::default()
    };
}

fn partition(fields: &mut FieldReader, draft: &mut Draft) {
    let accepted = "\"disabled\", or a map with `inactiveAfterSeconds`";
    match fields.nullable::<Value>("unreachableStrategy", accepted) {
        // An instance with persistent volumes waits for its agent.
        None if draft.spec.is_stateful() => draft.spec.partition = Partition::Keep,
        None => {}
        Some(Value::String(text)) if text == "disabled" => draft.spec.partition = Partition::Keep,
        Some(value @ Value::Object(_)) => {
            let path = "unreachableStrategy";
            let Some(mut fields) = draft.open(path, value) else {
                return;
            };
            let after: Option<f64> = fields.nullable("inactiveAfterSeconds", "a number of seconds");
            // Ignored: a task is abandoned as soon as it is replaced.
            let _: Option<f64> = fields.nullable("expungeAfterSeconds", "a number of seconds");
            draft.close(path, fields);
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

/// Marathon's default is 1 and 1, even for an application that can never place an additional instance. For those the
/// surge is dropped, and instances are replaced one at a time.
fn update(fields: &mut FieldReader, draft: &mut Draft) {
    let path = "upgradeStrategy";
    let value: Option<Value> = fields.nullable(path, "a map");
    let (mut minimum, mut over) = if draft.spec.is_stateful() {
        (0.5, 0.0)
    } else {
        (1.0, 1.0)
    };
    if let Some(mut fields) = value.and_then(|value| draft.open(path, value)) {
        let share = "a fraction from 0 to 1";
        minimum = fields.nullable("minimumHealthCapacity", share).unwrap_or(minimum);
        over = fields.nullable("maximumOverCapacity", share).unwrap_or(over);
        draft.close(path, fields);
    }
    let alone = cannot_surge(&draft.spec);
    // In this case Marathon runs one extra instance. An unset `over_capacity` has that effect here.
    let stuck = minimum == 1.0 && over == 0.0;
    draft.spec.update = UpdatePolicy {
        minimum_healthy: (!alone || minimum != 1.0).then_some(minimum),
        over_capacity: (!alone && !stuck).then_some(over),
        ..UpdatePolicy::default()
    };
}

/// Returns true if instances need something exclusive, so that no surge instance can be placed.
fn cannot_surge(spec: &ServiceSpec) -> bool {
    let counted = |operator: &Operator| matches!(operator, Operator::Unique | Operator::MaxPer(_));
    spec.is_stateful()
        || spec.ports.iter().any(|port| port.port != 0)
        || spec.constraints.iter().any(|constraint| counted(&constraint.operator))
}
