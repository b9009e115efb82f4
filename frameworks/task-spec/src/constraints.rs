//! Hard placement constraints.
//!
//! The syntax is Marathon's: `[hostname, UNIQUE]`, `[rack, GROUP_BY, 3]`, `[rack, LIKE, 'r[12]']`.

use std::fmt;
use std::str::FromStr;

use proffer_proto::Rejection;
use serde::ser::{Serialize, Serializer};
use serde_json::Value;

use crate::agent_metadata::AgentMetadata;
use crate::fields::describe_value;
use crate::patterns::{self, PatternBudget};
use crate::problems::Problems;
use crate::values::{check_count, check_text};

/// The maximum number of constraints of one specification.
pub const CONSTRAINTS_MAX: usize = 32;

/// A condition on an agent attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    /// An attribute of the agents, or `hostname`, `@agent`, `@region`, `@zone`.
    pub attribute: String,
    pub operator: Operator,
}

/// A constraint operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operator {
    /// At most one instance for each value.
    Unique,
    /// All instances have the given attribute value. If none is given, they all share any one value.
    Cluster(Option<String>),
    /// Instances are spread evenly over the attribute's values, and over at least the given number of values.
    GroupBy(Option<u32>),
    /// The whole value matches this regular expression.
    Like(String),
    /// The attribute is absent or does not match.
    Unlike(String),
    /// At most this many instances for each value.
    MaxPer(u32),
}

const ACCEPTED: &str = "a list such as [hostname, UNIQUE]: an attribute; UNIQUE, CLUSTER, GROUP_BY, LIKE, UNLIKE or MAX_PER; and the \
 operator's argument";

impl Constraint {
    pub fn new(attribute: impl Into<String>, operator: Operator) -> Self {
        let attribute = attribute.into();
        Self { attribute, operator }
    }

    pub fn read(value: Value) -> Result<Self, Rejection> {
        let Value::Array(parts) = &value else {
            return Err(Rejection::new("", format!("is {}", describe_value(&value)), ACCEPTED));
        };
        let mut words = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            words.push(match part {
                Value::String(text) => text.clone(),
                Value::Number(number) if index == 2 => number.to_string(),
                other => return Err(Rejection::new("", format!("has {}", describe_value(other)), ACCEPTED).at(index)),
            });
        }
        let (attribute, operator, argument) = match words.as_slice() {
            [attribute, operator] => (attribute, operator, None),
            [attribute, operator, argument] => (attribute, operator, Some(argument.as_str())),
            _ => return Err(Rejection::new("", format!("has {} elements", words.len()), ACCEPTED)),
        };
        Ok(Self::new(attribute, Operator::read(operator, argument)?))
    }

    fn validate(&self) -> Result<(), Rejection> {
        check_attribute("[0]", &self.attribute)?;
        match &self.operator {
            Operator::Like(pattern) | Operator::Unlike(pattern) => patterns::check_syntax("[2]", pattern),
            Operator::GroupBy(Some(0)) | Operator::MaxPer(0) => {
                Err(Rejection::new("[2]", "is 0", "a positive integer"))
            }
            Operator::Cluster(Some(value)) => check_text("[2]", value, 1, 1024),
            _ => Ok(()),
        }
    }
}

impl Operator {
    /// Returns true if the operator depends only on the agent, and not on where other instances run.
    pub fn is_filter(&self) -> bool {
        matches!(self, Self::Like(_) | Self::Unlike(_) | Self::Cluster(Some(_)))
    }

    /// Returns true if the operator limits the number of instances for each value.
    pub fn limits_count(&self) -> bool {
        matches!(self, Self::Unique | Self::MaxPer(_))
    }

    fn read(name: &str, argument: Option<&str>) -> Result<Self, Rejection> {
        let count = |text: &str| {
            let count = text.parse::<u32>();
            count.map_err(|_| Rejection::new("[2]", format!("is {text:?}"), "a positive integer"))
        };
        let needed = |what: &str| argument.ok_or_else(|| Rejection::new("[2]", "is missing", what));
        match name.to_ascii_uppercase().as_str() {
            "UNIQUE" if argument.is_none() => Ok(Self::Unique),
            "UNIQUE" => Err(Rejection::new("[2]", "is set", "nothing after UNIQUE")),
            "CLUSTER" => Ok(Self::Cluster(argument.map(str::to_owned))),
            "GROUP_BY" => Ok(Self::GroupBy(argument.map(count).transpose()?)),
            "LIKE" => Ok(Self::Like(needed("a regular expression")?.to_owned())),
            "UNLIKE" => Ok(Self::Unlike(needed("a regular expression")?.to_owned())),
            "MAX_PER" => Ok(Self::MaxPer(count(needed("a positive integer")?)?)),
            _ => {
                let accepted = "UNIQUE, CLUSTER, GROUP_BY, LIKE, UNLIKE or MAX_PER";
                Err(Rejection::new("[1]", format!("is {name:?}"), accepted))
            }
        }
    }

    /// The operator's name and argument.
    pub fn words(&self) -> (&'static str, Option<String>) {
        match self {
            Self::Unique => ("UNIQUE", None),
            Self::Cluster(value) => ("CLUSTER", value.clone()),
            Self::GroupBy(count) => ("GROUP_BY", count.map(|count| count.to_string())),
            Self::Like(pattern) => ("LIKE", Some(pattern.clone())),
            Self::Unlike(pattern) => ("UNLIKE", Some(pattern.clone())),
            Self::MaxPer(count) => ("MAX_PER", Some(count.to_string())),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, argument) = self.operator.words();
        write!(f, "[{}, {name}", self.attribute)?;
        argument.map_or(Ok(()), |argument| write!(f, ", {argument}"))?;
        f.write_str("]")
    }
}

/// Parses the form for command lines: `rack:LIKE:r[12]`.
impl FromStr for Constraint {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        let mut words = text.splitn(3, ':');
        let (Some(attribute), Some(operator)) = (words.next(), words.next()) else {
            let accepted = "ATTRIBUTE:OPERATOR:VALUE, such as rack:LIKE:r[12]";
            return Err(Rejection::new("", format!("is {text:?}"), accepted));
        };
        Ok(Self::new(attribute, Operator::read(operator, words.next())?))
    }
}

impl Serialize for Constraint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (name, argument) = self.operator.words();
        let words = [Some(self.attribute.as_str()), Some(name), argument.as_deref()];
        serializer.collect_seq(words.into_iter().flatten())
    }
}

/// Validates constraints, which may be stored ones. New ones also need [`check_patterns`].
pub fn validate(constraints: &[Constraint]) -> Problems {
    let mut problems = Problems::from(check_count("constraints", constraints.len(), CONSTRAINTS_MAX));
    problems.push_each("constraints", constraints, Constraint::validate);
    problems
}

/// Validates the constraints of a new task that is no service: the operators must not depend on where others run.
pub fn validate_filters(constraints: &[Constraint]) -> Problems {
    let mut problems = validate(constraints);
    problems.push_each("constraints", constraints, |constraint| {
        let accepted = "LIKE, UNLIKE, or CLUSTER with a value";
        match constraint.operator.is_filter() {
            true => Ok(()),
            false => Err(Rejection::new("[1]", "is only for services", accepted)),
        }
    });
    if problems.0.is_empty() {
        problems.push(check_patterns(constraints, &mut PatternBudget::default()));
    }
    problems
}

/// Checks the regular expressions of a new specification, whose other patterns have used part of the `budget`.
pub fn check_patterns<'a>(constraints: &'a [Constraint], budget: &mut PatternBudget<'a>) -> Result<(), Rejection> {
    for (index, constraint) in constraints.iter().enumerate() {
        if let Operator::Like(pattern) | Operator::Unlike(pattern) = &constraint.operator {
            budget.add(&format!("constraints[{index}][2]"), &constraint.attribute, pattern)?;
        }
    }
    Ok(())
}

/// Returns a function that finds the first constraint that an agent violates.
pub fn first_violated<'a>(constraints: &'a [Constraint]) -> impl Fn(&AgentMetadata) -> Option<&'a Constraint> {
    move |agent| constraints.iter().find(|constraint| !agent_filter(constraint)(agent))
}

/// Checks the name of an attribute.
pub fn check_attribute(field: &str, name: &str) -> Result<(), Rejection> {
    check_text(field, name, 1, 256)?;
    if name.starts_with('@') && !matches!(name, "@agent" | "@hostname" | "@region" | "@zone") {
        let accepted = "the name of an attribute, or hostname, @agent, @region, @zone";
        return Err(Rejection::new(field, format!("is {name:?}"), accepted));
    }
    Ok(())
}

/// Returns the part of a constraint that does not depend on other instances. An agent without the attribute passes only
/// `UNLIKE`.
pub fn agent_filter(constraint: &Constraint) -> impl Fn(&AgentMetadata) -> bool {
    move |agent| {
        let value = agent.value(&constraint.attribute);
        let is_like = |pattern: &str| value.is_some_and(|value| patterns::matches(pattern, value));
        match &constraint.operator {
            Operator::Like(pattern) => is_like(pattern),
            Operator::Unlike(pattern) => !is_like(pattern),
            Operator::Cluster(Some(wanted)) => value == Some(wanted.as_str()),
            _ => value.is_some(),
        }
    }
}
