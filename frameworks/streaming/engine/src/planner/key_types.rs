//! Rejects a plan in which a step keys its state by a type that has no hash: an ARRAY or a ROW.

use sqlparser::tokenizer::Location;

use super::changelog::ChangelogSettings;
use super::error::PlanError;
use crate::expr::{compat, type_name};
use crate::key::can_be_key;
use crate::plan::{Kind, Plan, Step, any_join};

pub(super) fn check(plan: &Plan, settings: &ChangelogSettings) -> Result<(), PlanError> {
    // A stored job must still start. It works as long as no row reaches the step.
    if compat::is_stored_job() {
        return Ok(());
    }
    for node in &plan.nodes {
        let input = node.inputs.first().map_or(node, |input| &plan.nodes[*input]);
        let mut fields = state_key(&node.kind).iter().map(|column| input.schema.field(*column));
        if let Some(field) = fields.find(|field| !can_be_key(field.data_type())) {
            let statement = node.name.split('.').next().unwrap_or_default();
            return plan_err!(
                settings.position(statement, 0).unwrap_or(Location::new(1, 1)),
                "the step {} cannot have a key of type {}; cast the value to VARCHAR, or declare it as VARCHAR",
                node.name,
                type_name(field.data_type())
            );
        }
    }
    Ok(())
}

/// The key of a node's state, as columns of its first input or of the source. Both keys of a join have the same types.
fn state_key(kind: &Kind) -> &[usize] {
    match kind {
        // A Kafka table orders the records of each key across partitions.
        Kind::Source(spec) if spec.has_option("connector", "kafka") => &spec.primary_key,
        Kind::Aggregate { keys, .. } | Kind::Latest { keys } => keys,
        Kind::TopN { partition, .. } | Kind::Over { partition, .. } => partition,
        any_join!(left_keys, _, _, _) => left_keys,
        Kind::Changing(changing) => match &changing.step {
            Step::Group { keys, .. } | Step::Latest { keys } | Step::First { keys, .. } => keys,
            Step::Top { partition, .. } => partition,
            Step::Join { left_keys, .. } => left_keys,
            Step::BoundedJoin { keys, .. } => &keys[0],
            Step::Pattern(pattern) => &pattern.partition,
            Step::Deliver { .. } | Step::Settle | Step::Deletions => &[],
        },
        Kind::Source(_)
        | Kind::Filter(_)
        | Kind::Project(_)
        | Kind::Assign(_)
        | Kind::Late
        | Kind::Rejected
        | Kind::Unnest { .. }
        | Kind::Union
        | Kind::Sink(_) => &[],
    }
}

#[cfg(test)]
mod tests {
    use crate::sql;

    #[test]
    fn a_new_job_cannot_have_a_nested_key() {
        for query in [
            "SELECT COUNT(*) AS c FROM s GROUP BY $key",
            "SELECT DISTINCT $key AS k FROM s",
            "SELECT $key AS k FROM s UNION SELECT $key AS k FROM s",
            "SELECT SUM(n) OVER (PARTITION BY $key ORDER BY ts) AS total FROM s",
        ] {
            let script = |key: &str| {
                format!(
                    "CREATE SOURCE s (n BIGINT, r ROW<x INT>, ts TIMESTAMP, WATERMARK FOR ts AS ts)
                     WITH (connector = 'files', path = '/s.json');
                     CREATE SINK o WITH (connector = 'print') AS {};",
                    query.replace("$key", key)
                )
            };
            for key in ["ARRAY[n]", "r"] {
                let error = sql::plan(&script(key)).unwrap_err();
                assert!(error.message.contains("cannot have a key of type"), "{error}");
                sql::plan(&script(&format!("CAST({key} AS VARCHAR)"))).unwrap();
                sql::plan_accepted(&sql::pin(&script(key), sql::PlanVersion::CURRENT)).unwrap();
            }
        }
    }
}
