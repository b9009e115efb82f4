//! The `image_pull_secret`, `capabilities` and `rlimits` fields, and the agents that allow them.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::task_privileges::{
    CAPABILITIES_ATTRIBUTE, RLIMITS_ATTRIBUTE, allowed_capabilities, parse_capability, rlimit_max,
};
use proffer_proto::v1::{Attribute, CapabilityInfo, ContainerInfo, RLimitInfo, TaskInfo, container_info};
use proffer_proto::{Rejection, secrets};
use proffer_sdk::unschedulable::Obstacle;
use serde::Serialize;
use serde_json::Value;

use crate::constraints::{Constraint, Operator};
use crate::fields::{FieldReader, describe_value};
use crate::rlimits::{self, Rlimit};
use crate::values::check_secret_name;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ContainerOptions {
    /// The secret with the registry's login, as Docker's `config.json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_pull_secret: Option<String>,
    /// Linux capabilities, such as `NET_RAW`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub capabilities: BTreeSet<&'static str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rlimits: BTreeMap<String, Rlimit>,
}

impl ContainerOptions {
    /// Takes and validates the fields.
    pub fn read(fields: &mut FieldReader, has_image: bool) -> Self {
        let image_pull_secret: Option<String> = fields.optional("image_pull_secret", "the name of a secret, ROLE/NAME");
        if let Some(name) = &image_pull_secret {
            fields.reject(check_secret_name("image_pull_secret", name));
            if !has_image {
                fields.reject(Rejection::new(
                    "image_pull_secret",
                    "has no effect",
                    "a login together with `image`",
                ));
            }
        }
        Self {
            image_pull_secret,
            capabilities: BTreeSet::from_iter(fields.list("capabilities", read_capability)),
            rlimits: fields.nested("rlimits", rlimits::read).unwrap_or_default(),
        }
    }

    /// Adds the options to a task that already has its image.
    pub fn apply(&self, task: &mut TaskInfo) {
        if *self == Self::default() {
            return;
        }
        let container: &mut ContainerInfo = task.container.get_or_insert_default();
        container.set_type(container_info::Type::Mesos);

        let image = container.mesos.as_mut().and_then(|mesos| mesos.image.as_mut());
        if let Some(docker) = image.and_then(|image| image.docker.as_mut()) {
            docker.config = self.image_pull_secret.as_deref().map(secrets::reference);
        }
        if !self.capabilities.is_empty() {
            let capabilities = self.capabilities.iter().copied().filter_map(parse_capability);
            container.linux_info.get_or_insert_default().effective_capabilities = Some(CapabilityInfo {
                capabilities: capabilities.map(Into::into).collect(),
            });
        }
        if !self.rlimits.is_empty() {
            let rlimits = self
                .rlimits
                .iter()
                .map(|(name, limit)| limit.to_message(name))
                .collect();
            container.rlimit_info = Some(RLimitInfo { rlimits });
        }
    }

    /// Returns the reason why an agent with these attributes may not run the task.
    pub fn obstacle(&self, role: Option<&str>, attributes: &[Attribute]) -> Option<Obstacle> {
        let denied = |request: String| Obstacle::Rule {
            singular: format!("does not allow {request}"),
            plural: format!("do not allow {request}"),
        };
        for name in &self.capabilities {
            if allowed_capabilities(attributes, role).all(|allowed| allowed.as_str_name() != *name) {
                return Some(denied(format!(
                    "the capability {name} for this role (--allow-capabilities)"
                )));
            }
        }
        self.rlimits
            .iter()
            .find_map(|(name, limit)| match rlimit_max(attributes, name) {
                Some(max) if limit.hard <= max => None,
                Some(max) => Some(denied(format!("the rlimit {name} above {max} (--max-rlimits)"))),
                None => Some(denied(
                    "rlimits, which need version 0.1.4 and the isolator `rlimits`".to_owned(),
                )),
            })
    }

    pub fn has_privileges(&self) -> bool {
        !self.capabilities.is_empty() || !self.rlimits.is_empty()
    }

    /// Returns true if every agent that allows these options also allows the `other` ones.
    pub fn covers(&self, other: &Self) -> bool {
        let mut limits = other.rlimits.iter();
        other.capabilities.is_subset(&self.capabilities)
            && limits.all(|(name, limit)| self.rlimits.get(name).is_some_and(|own| limit.hard <= own.hard))
    }

    /// The part of [`Self::obstacle`] that the masters can test: the agent publishes the bounds.
    pub fn offer_constraints(&self) -> impl Iterator<Item = Constraint> {
        let capabilities = (!self.capabilities.is_empty()).then_some(CAPABILITIES_ATTRIBUTE);
        let rlimits = (!self.rlimits.is_empty()).then_some(RLIMITS_ATTRIBUTE);
        let attributes = capabilities.into_iter().chain(rlimits);
        attributes.map(|attribute| Constraint::new(attribute, Operator::Cluster(None)))
    }
}

fn read_capability(value: Value) -> Result<&'static str, Rejection> {
    let Some(capability) = value.as_str().and_then(parse_capability) else {
        let accepted = "the name of a Linux capability, such as NET_RAW";
        return Err(Rejection::new("", format!("is {}", describe_value(&value)), accepted));
    };
    Ok(capability.as_str_name())
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::value::Set;
    use serde_json::json;

    use super::*;
    use crate::problems::Problems;

    fn read(value: Value) -> Result<ContainerOptions, Problems> {
        let mut fields = FieldReader::new(value)?;
        let options = ContainerOptions::read(&mut fields, false);
        fields.finish(options)
    }

    #[test]
    fn options_are_normalized_or_rejected() {
        let written =
            json!({"capabilities": ["cap_net_raw"], "rlimits": {"core": -1, "stack": {"soft": "1Ki", "hard": 2048}}});
        let stored = json!({"capabilities": ["NET_RAW"], "rlimits": {"core": "unlimited", "stack": {"soft": 1024, "hard": 2048}}});
        assert_eq!(json!(read(written.clone()).unwrap()), stored);
        assert_eq!(read(stored), read(written));
        for (value, field) in [
            (json!({"capabilities": ["UNKNOWN"]}), "capabilities[0]"),
            (json!({"rlimits": {"files": 1}}), "rlimits.files"),
            (json!({"rlimits": {"core": {"soft": 2, "hard": 1}}}), "rlimits.core"),
            (json!({"rlimits": {"core": {"soft": 2}}}), "rlimits.core"),
            (json!({"image_pull_secret": "a/login"}), "image_pull_secret"),
        ] {
            assert_eq!(read(value).unwrap_err().0[0].field, field);
        }
    }

    #[test]
    fn only_an_agent_that_publishes_sufficient_bounds_is_eligible() {
        let bounds = [(CAPABILITIES_ATTRIBUTE, "NET_RAW=a"), (RLIMITS_ATTRIBUTE, "nofile=100")];
        let attributes = bounds.map(|(name, item)| Attribute {
            name: name.to_owned(),
            set: Some(Set {
                item: vec![item.to_owned()],
            }),
            ..Attribute::default()
        });
        for (role, value, is_allowed) in [
            ("a/web", json!({"capabilities": ["NET_RAW"]}), true),
            ("ab", json!({"capabilities": ["NET_RAW"]}), false),
            ("a", json!({"capabilities": ["NET_RAW", "CHOWN"]}), false),
            ("a", json!({"rlimits": {"nofile": 100, "core": -1}}), true),
            ("a", json!({"rlimits": {"nofile": 101}}), false),
        ] {
            let options = read(value).unwrap();
            assert_eq!(
                options.obstacle(Some(role), &attributes).is_none(),
                is_allowed,
                "{options:?}"
            );
            assert!(options.obstacle(Some(role), &[]).is_some());
        }
    }
}
