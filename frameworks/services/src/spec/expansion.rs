//! The placeholders, such as `{{port.http}}`, in a service's commands, variables and files: what they refer to, and the
//! limits on their expansion and on that of its regular expressions.

use proffer_proto::Rejection;
use proffer_task_spec::patterns::PatternBudget;

use super::{AffinityTo, ServiceSpec, constraints};
use crate::placeholders::{self, References};

/// The maximum number of placeholders in one service.
const PLACEHOLDERS_MAX: usize = 10_000;

/// The maximum number of addresses that the placeholders of one instance may expand to.
const ADDRESSES_MAX: usize = 100_000;

impl ServiceSpec {
    /// The templates' references to other instances and services.
    pub fn references(&self) -> References {
        let mut references = References::default();
        for (field, text) in self.templates() {
            // The others are expanded each time that they run.
            let is_fixed_at_launch = field != "members.gate" && !field.starts_with("after_ready");
            references.add(text, is_fixed_at_launch);
        }
        references
    }

    /// Checks the limits. This check is separate from [`validate`](Self::validate), so that stored services that exceed
    /// the limits can still be loaded.
    pub(crate) fn check_expansion(&self) -> Result<(), Rejection> {
        let (mut placeholders, mut addresses) = (0, 0_usize);
        for (field, text) in self.templates() {
            let (more_placeholders, more_addresses) = placeholders::count(text, self.instances_max() as usize);
            placeholders += more_placeholders;
            addresses = addresses.saturating_add(more_addresses);
            if placeholders > PLACEHOLDERS_MAX {
                let accepted = format!("up to {PLACEHOLDERS_MAX} placeholders in one service");
                return Err(Rejection::new(field, "has too many placeholders", accepted));
            }
            if addresses > ADDRESSES_MAX {
                let problem = format!("expands to {addresses} addresses");
                let accepted = format!(
                    "up to {ADDRESSES_MAX}: `instances` for each use of `peers` or `members`, and {} for each of \
                     `service.NAME.PORT`",
                    placeholders::SERVICE_ADDRESSES_MAX
                );
                return Err(Rejection::new(field, problem, accepted));
            }
            let mut references = References::default();
            references.add(text, true);
            if references.services.iter().any(|named| named.service == self.id) {
                let problem = "names the service's own address, for which its instances would wait forever";
                let accepted = "the address of another service, or `{{members \"{host}:{port.NAME}\"}}`";
                return Err(Rejection::new(field, problem, accepted));
            }
        }
        self.check_patterns()
    }

    fn check_patterns(&self) -> Result<(), Rejection> {
        let mut budget = PatternBudget::default();
        constraints::check_patterns(&self.constraints, &mut budget)?;
        for (index, affinity) in self.affinity.iter().enumerate() {
            if let AffinityTo::Attribute { attribute, like } = &affinity.to {
                budget.add(&format!("affinity[{index}].like"), attribute, like)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_limits_apply_to_new_services_but_not_to_stored_ones() {
        let value = serde_json::json!({
            "id": "web",
            "command": "x",
            "constraints": [["rack", "LIKE", "a{2000}"], ["rack", "UNLIKE", "b{2000}"]],
            "affinity": [{"attribute": "rack", "like": "c{2000}"}],
        });
        let rejection = ServiceSpec::from_yaml(&value.to_string()).unwrap_err();
        assert_eq!(rejection.field, "affinity[0].like");
        ServiceSpec::from_value(value).unwrap();
    }

    #[test]
    fn expansion_limits_apply_to_new_services_but_not_to_stored_ones() {
        for (placeholder, uses, instances, is_accepted) in [
            ("{{peers.p}}", 100, 1_000, true),
            ("{{peers.p}}", 101, 1_000, false),
            (r#"{{members "{host}"}}"#, 100, 1_000, true),
            (r#"{{members "{host}"}}"#, 101, 1_000, false),
            (&format!(r#"{{{{members "{}"}}}}"#, "x".repeat(64)), 51, 1_000, false),
            ("{{service.db.p}}", 1_000, 1, true),
            ("{{service.db.p}}", 1_001, 1, false),
            ("{{service.web.p}}", 1, 1, false),
            ("{{host}}", 10_000, 100_000, true),
            ("{{host}}", 10_001, 1, false),
        ] {
            let value = serde_json::json!({
                "id": "web", "command": "x", "instances": instances, "ports": [{"name": "p"}],
                "files": [{"path": "a", "content": placeholder.repeat(uses)}],
            });
            let field = ServiceSpec::from_yaml(&value.to_string())
                .err()
                .map(|rejection| rejection.field);
            assert_eq!(field.as_deref(), (!is_accepted).then_some("files[0].content"));
            ServiceSpec::from_value(value).unwrap();
        }
    }
}
