//! Offer constraints: compiled predicates that select the agents which a framework wants to be offered.

use std::fmt;

use proffer_proto::internal::pattern_cost::{FRAMEWORK_REGEXES_MAX, PatternCost, ROLE_CONSTRAINTS_MAX};
use proffer_proto::{Rejection, v1};
use regex::{Regex, RegexBuilder};
use v1::scheduler::attribute_constraint::selector::{PseudoattributeType, Selector};
use v1::scheduler::attribute_constraint::{self, predicate::Predicate};
use v1::scheduler::offer_constraints::RoleConstraints;

use super::AgentDescription;

/// The size limit of a regular expression as text.
const REGEX_TEXT_BYTES_MAX: usize = 8 << 10;
/// The limit on [`PatternCost::classes`] for all regular expressions of one call.
const CLASSES_COST_MAX: u64 = 20_000;
/// The size limit of one compiled regular expression.
const REGEX_BYTES_MAX: usize = 1 << 18;

/// The offer constraints of one role. An agent matches if it satisfies all constraints of at least one group.
///
/// As in the Mesos v1 API, a text predicate is true for an attribute that exists but is not text, and only the first
/// attribute of a given name is considered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Constraints {
    groups: Vec<Vec<Constraint>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Constraint {
    target: Field,
    condition: Condition,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Field {
    Hostname,
    Region,
    Zone,
    Attribute(String),
}

/// A predicate on the selected field. The flag is false for the negated form.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Condition {
    Exists(bool),
    Equals(bool, String),
    Matches(bool, Pattern),
}

#[derive(Clone)]
struct Pattern(Regex);

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_str().fmt(f)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Pattern {}

/// The value that a selector finds on an agent.
enum SelectedValue<'a> {
    Nothing,
    Text(&'a str),
    /// An attribute that is not text.
    Other,
}

impl Constraints {
    /// Checks the regular expressions of one call, before any is compiled. Each may compile to thousands of times its
    /// length.
    ///
    /// # Errors
    /// They are too many, too long or too costly.
    pub fn check_patterns<'a>(all: impl IntoIterator<Item = &'a RoleConstraints>) -> Result<(), Rejection> {
        let groups = all.into_iter().flat_map(|constraints| &constraints.groups);
        let constraints = groups.flat_map(|group| &group.attribute_constraints);
        let patterns = constraints.filter_map(|constraint| match &constraint.predicate.predicate {
            Some(Predicate::TextMatches(matches)) => Some(matches.regex.as_str()),
            Some(Predicate::TextNotMatches(matches)) => Some(matches.regex.as_str()),
            _ => None,
        });
        let patterns: Vec<&str> = patterns.collect();
        let count = patterns.len();
        let longest = patterns.iter().map(|pattern| pattern.len()).max().unwrap_or(0);
        if count > FRAMEWORK_REGEXES_MAX || longest > REGEX_TEXT_BYTES_MAX {
            let problem = format!("contain {count} regular expressions, the longest of {longest} bytes");
            let accepted = format!(
                "up to {FRAMEWORK_REGEXES_MAX} for all roles together, of up to {REGEX_TEXT_BYTES_MAX} bytes each"
            );
            return Err(Rejection::new("", problem, accepted));
        }
        let costs = patterns.into_iter().filter_map(PatternCost::of);
        match costs.map(|cost| cost.classes).sum::<u64>() {
            ..=CLASSES_COST_MAX => Ok(()),
            cost => Err(Rejection::new(
                "",
                format!("contain regular expressions whose Unicode classes have the size {cost}"),
                format!("up to {CLASSES_COST_MAX}; use ASCII classes such as [a-z0-9], above all with the flag `i`"),
            )),
        }
    }

    /// Compiles the constraints of a role.
    ///
    /// # Errors
    /// Rejects an empty list of groups, an empty group, too many constraints, a constraint without selector or
    /// predicate, and a regular expression that is invalid or too large. The field path is relative to the role's
    /// constraints.
    pub fn compile(constraints: &RoleConstraints) -> Result<Self, Rejection> {
        if constraints.groups.is_empty() {
            return Err(Rejection::new("groups", "is empty", "one or more groups"));
        }
        let count: usize = constraints
            .groups
            .iter()
            .map(|group| group.attribute_constraints.len())
            .sum();
        if count > ROLE_CONSTRAINTS_MAX {
            let problem = format!("contain {count} constraints");
            return Err(Rejection::new(
                "groups",
                problem,
                format!("up to {ROLE_CONSTRAINTS_MAX}"),
            ));
        }
        let mut groups = Vec::new();
        for (index, group) in constraints.groups.iter().enumerate() {
            let field = format!("groups[{index}].attribute_constraints");
            if group.attribute_constraints.is_empty() {
                return Err(Rejection::new(field, "is empty", "one or more constraints"));
            }
            let mut compiled = Vec::new();
            for (index, constraint) in group.attribute_constraints.iter().enumerate() {
                let constraint = Constraint::compile(constraint);
                compiled.push(constraint.map_err(|rejection| rejection.at(index).within(&field))?);
            }
            groups.push(compiled);
        }
        Ok(Constraints { groups })
    }

    /// Returns true if the agent satisfies the constraints.
    pub fn accept(&self, agent: &AgentDescription<'_>) -> bool {
        let is_satisfied = |constraint: &Constraint| constraint.condition.is_satisfied(&constraint.target.find(agent));
        self.groups.iter().any(|group| group.iter().all(is_satisfied))
    }
}

impl Constraint {
    fn compile(constraint: &v1::scheduler::AttributeConstraint) -> Result<Self, Rejection> {
        Ok(Constraint {
            target: Field::compile(&constraint.selector).map_err(|rejection| rejection.within("selector"))?,
            condition: Condition::compile(&constraint.predicate).map_err(|rejection| rejection.within("predicate"))?,
        })
    }
}

impl Field {
    fn compile(selector: &attribute_constraint::Selector) -> Result<Self, Rejection> {
        match &selector.selector {
            Some(Selector::AttributeName(name)) => Ok(Field::Attribute(name.clone())),
            Some(Selector::PseudoattributeType(kind)) => match PseudoattributeType::try_from(*kind) {
                Ok(PseudoattributeType::Hostname) => Ok(Field::Hostname),
                Ok(PseudoattributeType::Region) => Ok(Field::Region),
                Ok(PseudoattributeType::Zone) => Ok(Field::Zone),
                _ => Err(Rejection::new(
                    "pseudoattribute_type",
                    format!("is {kind}, which is unknown"),
                    "HOSTNAME, REGION or ZONE",
                )),
            },
            None => Err(Rejection::new(
                "",
                "is empty",
                "`attribute_name` or `pseudoattribute_type`",
            )),
        }
    }

    fn find<'a>(&self, agent: &AgentDescription<'a>) -> SelectedValue<'a> {
        let text = |text: Option<&'a str>| text.map_or(SelectedValue::Nothing, SelectedValue::Text);
        match self {
            Field::Hostname => SelectedValue::Text(agent.hostname),
            Field::Region => text(agent.region()),
            Field::Zone => text(agent.zone()),
            Field::Attribute(name) => match agent.attributes.iter().find(|attribute| attribute.name == *name) {
                None => SelectedValue::Nothing,
                Some(attribute) if attribute.r#type() == v1::value::Type::Text => {
                    SelectedValue::Text(attribute.text.as_ref().map_or("", |text| &text.value))
                }
                Some(_) => SelectedValue::Other,
            },
        }
    }
}

impl Condition {
    fn compile(predicate: &attribute_constraint::Predicate) -> Result<Self, Rejection> {
        match &predicate.predicate {
            Some(Predicate::Exists(_)) => Ok(Condition::Exists(true)),
            Some(Predicate::NotExists(_)) => Ok(Condition::Exists(false)),
            Some(Predicate::TextEquals(equals)) => Ok(Condition::Equals(true, equals.value.clone())),
            Some(Predicate::TextNotEquals(equals)) => Ok(Condition::Equals(false, equals.value.clone())),
            Some(Predicate::TextMatches(matches)) => {
                Ok(Condition::Matches(true, pattern(&matches.regex, "text_matches")?))
            }
            Some(Predicate::TextNotMatches(matches)) => {
                Ok(Condition::Matches(false, pattern(&matches.regex, "text_not_matches")?))
            }
            None => Err(Rejection::new(
                "",
                "is empty",
                "`exists`, `not_exists`, `text_equals`, `text_not_equals`, `text_matches` or `text_not_matches`",
            )),
        }
    }

    fn is_satisfied(&self, selected: &SelectedValue<'_>) -> bool {
        match (self, selected) {
            (Condition::Exists(expected), selected) => *expected != matches!(selected, SelectedValue::Nothing),
            (Condition::Equals(expected, _) | Condition::Matches(expected, _), SelectedValue::Nothing) => !expected,
            (_, SelectedValue::Other) => true,
            (Condition::Equals(expected, value), SelectedValue::Text(text)) => *expected == (value == text),
            (Condition::Matches(expected, pattern), SelectedValue::Text(text)) => *expected == pattern.0.is_match(text),
        }
    }
}

/// Compiles a regular expression that must match the whole text.
fn pattern(regex: &str, field: &str) -> Result<Pattern, Rejection> {
    let build = |text: &str| RegexBuilder::new(text).size_limit(REGEX_BYTES_MAX).build();
    // Compile it alone first, so that it cannot escape from the parentheses that wrap it.
    let built = build(regex).and_then(|_| build(&format!(r"\A(?:{regex})\z")));
    built.map(Pattern).map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().last().unwrap_or_default();
        Rejection::new(
            format!("{field}.regex"),
            format!("is {regex:?}, which cannot be compiled: {reason}"),
            format!("a regular expression that compiles to at most {REGEX_BYTES_MAX} bytes"),
        )
    })
}
