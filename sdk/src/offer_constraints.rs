//! Builders for offer constraints and demand, which both limit the offers that a framework receives. Constraints select
//! agents by their attributes. Demand declares how many resources the framework needs.

use proffer_proto::Rejection;
use proffer_proto::resources::Resources;
use proffer_proto::v1::scheduler::attribute_constraint::selector::{PseudoattributeType, Selector as SelectorKind};
use proffer_proto::v1::scheduler::attribute_constraint::{Predicate, Selector, predicate};
use proffer_proto::v1::scheduler::offer_constraints::{RoleConstraints, role_constraints::Group};
use proffer_proto::v1::scheduler::{AttributeConstraint, OfferConstraints};
use proffer_proto::v1::{AgentId, Request};

/// The agent property that a constraint tests.
///
/// ```
/// use proffer_sdk::offer_constraints::{Attribute, constraints};
///
/// let near = [Attribute::named("rack").matches("r[12]"), Attribute::zone().equals("a")];
/// let any_of = [near.to_vec(), vec![Attribute::named("spare").exists()]];
/// assert_eq!(constraints([("web", any_of)]).role_constraints["web"].groups.len(), 2);
/// ```
#[derive(Debug, Clone)]
pub struct Attribute(SelectorKind);

impl Attribute {
    /// Selects an agent attribute by name.
    pub fn named(name: impl Into<String>) -> Self {
        Attribute(SelectorKind::AttributeName(name.into()))
    }

    /// Selects the agent's host name.
    pub fn hostname() -> Self {
        Attribute(SelectorKind::PseudoattributeType(PseudoattributeType::Hostname as i32))
    }

    /// Selects the region of the agent's fault domain.
    pub fn region() -> Self {
        Attribute(SelectorKind::PseudoattributeType(PseudoattributeType::Region as i32))
    }

    /// Selects the zone of the agent's fault domain.
    pub fn zone() -> Self {
        Attribute(SelectorKind::PseudoattributeType(PseudoattributeType::Zone as i32))
    }

    /// Requires the attribute to exist.
    pub fn exists(self) -> AttributeConstraint {
        self.with_predicate(predicate::Predicate::Exists(predicate::Exists {}))
    }

    /// Requires the attribute to be absent.
    pub fn is_missing(self) -> AttributeConstraint {
        self.with_predicate(predicate::Predicate::NotExists(predicate::NotExists {}))
    }

    /// Requires the attribute to equal the value.
    pub fn equals(self, value: impl Into<String>) -> AttributeConstraint {
        let value = value.into();
        self.with_predicate(predicate::Predicate::TextEquals(predicate::TextEquals { value }))
    }

    /// Requires the attribute to be absent or to differ from the value.
    pub fn differs(self, value: impl Into<String>) -> AttributeConstraint {
        let value = value.into();
        self.with_predicate(predicate::Predicate::TextNotEquals(predicate::TextNotEquals { value }))
    }

    /// Requires the whole attribute to match the regular expression.
    pub fn matches(self, regex: impl Into<String>) -> AttributeConstraint {
        let regex = regex.into();
        self.with_predicate(predicate::Predicate::TextMatches(predicate::TextMatches { regex }))
    }

    /// Requires the attribute to be absent or not to match the regular expression.
    pub fn differs_from(self, regex: impl Into<String>) -> AttributeConstraint {
        let regex = regex.into();
        self.with_predicate(predicate::Predicate::TextNotMatches(predicate::TextNotMatches {
            regex,
        }))
    }

    fn with_predicate(self, predicate: predicate::Predicate) -> AttributeConstraint {
        AttributeConstraint {
            selector: Selector { selector: Some(self.0) },
            predicate: Predicate {
                predicate: Some(predicate),
            },
        }
    }
}

/// Builds offer constraints per role. An agent is offered if it satisfies every constraint in at least one of the
/// lists.
pub fn constraints<R, G>(roles: impl IntoIterator<Item = (R, G)>) -> OfferConstraints
where
    R: Into<String>,
    G: IntoIterator<Item = Vec<AttributeConstraint>>,
{
    let group = |attribute_constraints| Group { attribute_constraints };
    let role_constraints_of = |(role, any_of): (R, G)| {
        let groups = any_of.into_iter().map(group).collect();
        (role.into(), RoleConstraints { groups })
    };
    OfferConstraints {
        role_constraints: roles.into_iter().map(role_constraints_of).collect(),
    }
}

/// Builds a demand for `count` instances of at least these resources, on any agent.
///
/// ```
/// use proffer_sdk::offer_constraints::demand;
///
/// assert_eq!(demand("cpus:4;mem:1024", 3).unwrap().count(), 3);
/// assert!(demand("cpus", 1).is_err());
/// ```
///
/// # Errors
/// Fails if the resources cannot be parsed. The error names the resource.
pub fn demand(resources: &str, count: u32) -> Result<Request, Rejection> {
    Ok(Request {
        agent_id: None,
        resources: Resources::parse(resources)?.to_wire(),
        count: Some(count),
    })
}

/// Restricts a demand to one agent.
pub fn demand_at(agent_id: AgentId, request: Request) -> Request {
    Request {
        agent_id: Some(agent_id),
        ..request
    }
}

/// Restricts a demand to one of the framework's roles.
pub fn demand_for(role: &str, mut request: Request) -> Request {
    for resource in &mut request.resources {
        resource.allocation_info.get_or_insert_default().role = Some(role.to_owned());
    }
    request
}
