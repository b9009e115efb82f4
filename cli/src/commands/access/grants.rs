//! Syntax of permissions on the command line and in files. In the API, a `Right` is a permission, a `Grant` gives one
//! permission for a list of roles, and `Grants` holds everything that a principal may do.

use std::collections::BTreeMap;

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::permissions::ALL;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::output::{Formatted, dash_if_empty};

const PERMISSIONS: [Right; 8] = [
    Right::List,
    Right::Read,
    Right::Exec,
    Right::Run,
    Right::Manage,
    Right::Operate,
    Right::Admin,
    Right::Metrics,
];

/// An output field that maps each permission to its roles, or to `true` for a cluster-wide permission. Tables show it
/// as `list=all read=web`.
pub(in crate::commands) type PermissionsField = Formatted<BTreeMap<String, Value>>;

/// Parses the name of a permission.
pub(super) fn right(text: &str) -> Result<Right, String> {
    let found = PERMISSIONS.into_iter().find(|right| right.name() == text);
    found.ok_or_else(|| format!("expected one of {}", PERMISSIONS.map(Right::name).join(", ")))
}

/// Parses a permission with its roles, such as `read=web,db`, or a cluster-wide one, such as `operate`.
pub(super) fn grant(text: &str) -> Result<Grant, String> {
    let (right, roles) = match text.split_once('=') {
        Some((name, roles)) => (right(name)?, roles.split(',').map(str::to_owned).collect()),
        None => (right(text)?, Vec::new()),
    };
    if roles.is_empty() && !right.is_cluster_wide() {
        let name = right.name();
        return Err(format!("`{name}` needs roles: {name}=web,db, or {name}={ALL}"));
    }
    Ok(Grant {
        right: right.into(),
        roles,
    })
}

/// The permissions of one principal, in the file format.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PrincipalEntry {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    list: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    read: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    exec: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    run: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    manage: Vec<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    operate: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    admin: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    metrics: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    users: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<String>,
}

/// Principals by name.
pub(super) type PrincipalsFile = BTreeMap<String, PrincipalEntry>;

fn is_false(value: &bool) -> bool {
    !value
}

impl PrincipalEntry {
    fn roles(&mut self, right: Right) -> Option<&mut Vec<String>> {
        match right {
            Right::List => Some(&mut self.list),
            Right::Read => Some(&mut self.read),
            Right::Exec => Some(&mut self.exec),
            Right::Run => Some(&mut self.run),
            Right::Manage => Some(&mut self.manage),
            Right::Operate | Right::Admin | Right::Metrics | Right::Unknown => None,
        }
    }
}

impl From<&Grants> for PrincipalEntry {
    fn from(grants: &Grants) -> Self {
        let mut entry = PrincipalEntry {
            users: grants.users.clone(),
            namespaces: grants.namespaces.clone(),
            ..PrincipalEntry::default()
        };
        for grant in &grants.rights {
            let right = grant.right();
            match entry.roles(right) {
                Some(roles) => roles.clone_from(&grant.roles),
                None if right == Right::Admin => entry.admin = true,
                None if right == Right::Metrics => entry.metrics = true,
                None => entry.operate = true,
            }
        }
        entry
    }
}

impl From<PrincipalEntry> for Grants {
    fn from(mut entry: PrincipalEntry) -> Self {
        let mut rights = Vec::new();
        for right in PERMISSIONS {
            let roles = entry.roles(right).map(std::mem::take).unwrap_or_default();
            let is_granted = match right {
                Right::Operate => entry.operate,
                Right::Admin => entry.admin,
                Right::Metrics => entry.metrics,
                _ => !roles.is_empty(),
            };
            if is_granted {
                let right = right.into();
                rights.push(Grant { right, roles });
            }
        }
        Grants {
            rights,
            users: entry.users,
            namespaces: entry.namespaces,
        }
    }
}

/// Converts permissions to an output field.
pub(in crate::commands) fn field(grants: &Grants) -> PermissionsField {
    let rights = grants.rights.iter().map(|grant| {
        let roles = match grant.right().is_cluster_wide() {
            true => Value::Bool(true),
            false => grant.roles.clone().into(),
        };
        (grant.right().name(), roles)
    });
    Formatted::new(rights.collect(), show(grants))
}

/// Formats permissions on one line: `list=all read=web operate`.
pub(in crate::commands) fn show(grants: &Grants) -> String {
    let format_grant = |grant: &Grant| match grant.roles.is_empty() {
        true => grant.right().name(),
        false => format!("{}={}", grant.right().name(), grant.roles.join(",")),
    };
    let all: Vec<String> = grants.rights.iter().map(format_grant).collect();
    dash_if_empty(all.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_round_trip_through_the_file_format() {
        let grants = Grants {
            rights: ["list=all", "run=db,web", "operate"]
                .map(|text| grant(text).unwrap())
                .into(),
            users: vec!["www-data".to_owned()],
            namespaces: vec!["services/web".to_owned()],
        };
        assert_eq!(show(&grants), "list=all run=db,web operate");
        let entry = PrincipalEntry::from(&grants);
        let text = serde_json::to_string(&entry).unwrap();
        assert!(text.contains(r#""operate":true"#) && !text.contains("admin"), "{text}");
        assert_eq!(
            Grants::from(serde_json::from_str::<PrincipalEntry>(&text).unwrap()),
            grants
        );
    }

    #[test]
    fn role_scoped_permissions_require_roles() {
        assert!(grant("read").unwrap_err().contains("read=all"));
        assert!(grant("write=web").unwrap_err().contains("manage"));
        assert_eq!(grant("admin").unwrap().roles, [""; 0]);
    }
}
