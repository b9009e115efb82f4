//! Placement preferences: `spread` and `affinity`. Unlike constraints, they never prevent a placement.

use proffer_proto::Rejection;
use proffer_task_spec::patterns;
use serde::Serialize;
use serde_json::Value;

use super::constraints::check_attribute;
use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{check_count, check_label};

/// The maximum number of preferences of each kind.
pub const PREFERENCES_MAX: usize = 16;

/// A preference to spread instances evenly over the values of an attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Spread {
    /// An attribute, or `hostname`, `@agent`, `@region`, `@zone`.
    pub attribute: String,
    /// The penalty, from 1 to 100, for each instance that already runs on an agent with the same attribute value.
    pub weight: u32,
}

/// A preference for or against certain agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Affinity {
    /// The agents that it applies to.
    #[serde(flatten)]
    pub to: AffinityTo,
    /// The score of a matching agent, -100 to 100. A negative weight is an anti-affinity.
    pub weight: i32,
}

/// The target of an affinity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum AffinityTo {
    /// Agents whose whole attribute value matches.
    Attribute {
        attribute: String,
        /// The regular expression.
        like: String,
    },
    /// Agents that run instances of a service.
    Service { service: String },
}

const DEFAULT_WEIGHT: u32 = 50;

impl Spread {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let spread = Self {
            attribute: fields.required("attribute", "the name of an attribute"),
            weight: fields
                .optional("weight", "a whole number from 1 to 100")
                .unwrap_or(DEFAULT_WEIGHT),
        };
        fields.finish(spread)
    }

    fn validate(&self) -> Result<(), Rejection> {
        check_attribute("attribute", &self.attribute)?;
        if !(1..=100).contains(&self.weight) {
            return Err(Rejection::new("weight", format!("is {}", self.weight), "1 to 100"));
        }
        Ok(())
    }
}

impl Affinity {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let service = fields.optional("service", "the id of a service");
        let name = fields.optional("attribute", "the name of an attribute");
        let like = fields.optional("like", "a regular expression");
        let weight = fields
            .optional("weight", "a whole number from -100 to 100, not 0")
            .unwrap_or(DEFAULT_WEIGHT.cast_signed());
        let (service, name, like) = fields.finish((service, name, like))?;
        let to = match (service, name, like) {
            (Some(service), None, None) => AffinityTo::Service { service },
            (None, Some(attribute), Some(like)) => AffinityTo::Attribute { attribute, like },
            _ => {
                let accepted = "either `service`, or `attribute` and `like`";
                return Err(Rejection::new("", "needs exactly one target", accepted).into());
            }
        };
        Ok(Self { to, weight })
    }

    fn validate(&self) -> Result<(), Rejection> {
        match &self.to {
            AffinityTo::Attribute { attribute: name, like } => {
                check_attribute("attribute", name)?;
                patterns::check_syntax("like", like)?;
            }
            AffinityTo::Service { service } => check_label("service", service)?,
        }
        if !(-100..=100).contains(&self.weight) || self.weight == 0 {
            let accepted = "-100 to 100, not 0";
            return Err(Rejection::new("weight", format!("is {}", self.weight), accepted));
        }
        Ok(())
    }
}

pub(super) fn validate(spread: &[Spread], affinity: &[Affinity]) -> Problems {
    let mut problems = Problems::from(check_count("spread", spread.len(), PREFERENCES_MAX));
    problems.push(check_count("affinity", affinity.len(), PREFERENCES_MAX));
    problems.push_each("spread", spread, Spread::validate);
    problems.push_each("affinity", affinity, Affinity::validate);
    problems
}
