//! Explanations of why a constraint excludes an agent. A property test keeps them in line with the
//! [`AgentSelector`](super::AgentSelector).

use std::collections::BTreeMap;

use super::AgentMetadata;
use crate::spec::{Constraint, Operator};

/// A constraint, and the number of placed instances for each value of its attribute.
pub(crate) struct ConstraintCheck<'a> {
    rule: &'a Constraint,
    counts: BTreeMap<&'a str, u32>,
    /// The smallest of the counts.
    fewest: u32,
}

impl<'a> ConstraintCheck<'a> {
    pub(crate) fn new(rule: &'a Constraint, placed: &'a [AgentMetadata]) -> Self {
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        for value in placed.iter().filter_map(|metadata| metadata.value(&rule.attribute)) {
            *counts.entry(value).or_default() += 1;
        }
        let fewest = counts.values().min().copied().unwrap_or_default();
        Self { rule, counts, fewest }
    }

    /// If the agent violates the constraint, describes that in singular and plural.
    pub(crate) fn violation(&self, metadata: &AgentMetadata) -> Option<(String, String)> {
        let Self { rule, counts, fewest } = self;
        let attribute = rule.attribute.as_str();
        let value = metadata.value(attribute);
        let singular_and_plural = |one: &str, plural_verb: &str, rest: String| {
            Some((format!("{one} {rest}"), format!("{plural_verb} {rest}")))
        };
        let mismatch =
            |wanted: String| singular_and_plural("does not match", "do not match", format!("`{attribute}` {wanted}"));
        let matches = |pattern: &str| value.is_some_and(|value| proffer_task_spec::patterns::matches(pattern, value));
        if let Operator::Unlike(pattern) = &rule.operator {
            return if matches(pattern) {
                mismatch(format!("UNLIKE {pattern}"))
            } else {
                None
            };
        }
        let Some(value) = value else {
            return singular_and_plural("has no", "have no", format!("`{attribute}`"));
        };
        let count = counts.get(value).copied().unwrap_or_default();
        let limit_reached = |rule: String| {
            singular_and_plural(
                "has",
                "have",
                format!("as many instances as `{attribute}` {rule} allows"),
            )
        };
        match &rule.operator {
            Operator::Like(pattern) if !matches(pattern) => mismatch(format!("LIKE {pattern}")),
            Operator::Cluster(Some(wanted)) if value != wanted => mismatch(format!("= {wanted}")),
            Operator::Cluster(None) if count == 0 && !counts.is_empty() => limit_reached("CLUSTER".to_owned()),
            Operator::Unique if count > 0 => limit_reached("UNIQUE".to_owned()),
            Operator::MaxPer(limit) if count >= *limit => limit_reached(format!("MAX_PER {limit}")),
            Operator::GroupBy(least) => {
                let has_all_groups = counts.len() >= least.unwrap_or(1) as usize;
                let fewest = if has_all_groups { *fewest } else { 0 };
                if count > fewest {
                    limit_reached("GROUP_BY".to_owned())
                } else {
                    None
                }
            }
            _ => None,
        }
    }
}
