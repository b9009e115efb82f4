//! Limits on the expansion of placeholders, such as `{{port.http}}`, in a service's commands, variables and files.

use proffer_proto::Rejection;

use super::ServiceSpec;
use crate::placeholders;

/// The maximum number of placeholders in one service.
const PLACEHOLDERS_MAX: usize = 10_000;

/// The maximum number of addresses that `{{peers.NAME}}` may expand to in one instance.
const PEERS_MAX: usize = 100_000;

impl ServiceSpec {
    /// Checks the limits. This check is separate from [`validate`](Self::validate), so that stored services that exceed
    /// the limits can still be loaded.
    pub(crate) fn check_expansion(&self) -> Result<(), Rejection> {
        let (mut placeholders, mut peers) = (0, 0);
        for (field, text) in self.templates() {
            let (all, of_peers) = placeholders::count(text);
            placeholders += all;
            peers += of_peers;
            if placeholders > PLACEHOLDERS_MAX {
                let accepted = format!("up to {PLACEHOLDERS_MAX} placeholders in one service");
                return Err(Rejection::new(field, "has too many placeholders", accepted));
            }
            let addresses = peers.saturating_mul(self.instances as usize);
            if addresses > PEERS_MAX {
                let problem = format!("expands to {addresses} addresses of peers");
                let accepted = format!("up to {PEERS_MAX}: the uses of `peers` times `instances`");
                return Err(Rejection::new(field, problem, accepted));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_have_limits_that_stored_services_are_exempt_from() {
        for (placeholder, uses, instances, is_accepted) in [
            ("{{peers.p}}", 100, 1_000, true),
            ("{{peers.p}}", 101, 1_000, false),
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
