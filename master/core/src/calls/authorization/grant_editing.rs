//! Validation, normalization, addition and removal of *grants*: the permissions (`Right`), Unix users and state
//! namespaces that a principal is given.

use std::collections::BTreeSet;

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::{Rejection, roles};

use super::permissions::{ALL, covers};

const RIGHTS: [Right; 8] = [
    Right::List,
    Right::Read,
    Right::Exec,
    Right::Run,
    Right::Manage,
    Right::Operate,
    Right::Admin,
    Right::Metrics,
];
const NAME_BYTES_MAX: usize = 64;
/// Names that stand for the local administrator in messages, and so cannot be used for principals.
const RESERVED: [&str; 2] = ["administrator", "admin"];

/// Validates a principal's name, which must be usable in commands and in `Authorization: Basic`.
pub(super) fn check_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@');
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if has_valid_start && name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) && !RESERVED.contains(&name) {
        return Ok(());
    }
    let accepted = format!(
        "1 to {NAME_BYTES_MAX} characters of `A-Z a-z 0-9 . _ - @`, the first a letter or a digit, and not {}",
        RESERVED.join(" or ")
    );
    Err(Rejection::new("name", format!("is {name:?}"), accepted))
}

/// Returns true if the permission is cluster-wide and takes no roles.
fn is_cluster_wide(right: Right) -> bool {
    matches!(right, Right::Operate | Right::Admin | Right::Metrics)
}

/// Returns all permissions for all roles.
pub(super) fn all_grants() -> Grants {
    let grant = |right: Right| Grant {
        right: right.into(),
        roles: match is_cluster_wide(right) {
            true => Vec::new(),
            false => vec![ALL.to_owned()],
        },
    };
    Grants {
        rights: RIGHTS.map(grant).into(),
        users: vec![ALL.to_owned(), "root".to_owned()],
        namespaces: vec![ALL.to_owned()],
    }
}

/// Validates grants and returns their canonical form.
pub(super) fn validate(grants: &Grants) -> Result<Grants, Rejection> {
    let mut canonical = Grants::default();
    for (index, grant) in grants.rights.iter().enumerate() {
        let at_index = |rejection: Rejection| rejection.at(index).within("rights");
        let right = Right::try_from(grant.right)
            .ok()
            .filter(|right| *right != Right::Unknown);
        let Some(right) = right else {
            let accepted = RIGHTS.map(|right| right.name()).join(", ");
            return Err(at_index(Rejection::new("right", "is not a known permission", accepted)));
        };
        if is_cluster_wide(right) {
            if let Some(role) = grant.roles.iter().find(|role| *role != ALL) {
                let problem = format!("is {role:?}, but {} is for the whole cluster", right.name());
                return Err(at_index(Rejection::new("roles", problem, "no role")));
            }
        } else if grant.roles.is_empty() {
            let accepted = format!("one role or more, or `{ALL}`");
            return Err(at_index(Rejection::new("roles", "is empty", accepted)));
        }
        for (index, role) in grant.roles.iter().enumerate() {
            roles::check(role, &format!("roles[{index}]")).map_err(at_index)?;
        }
        let grant = Grant {
            right: right.into(),
            roles: match is_cluster_wide(right) {
                true => Vec::new(),
                false => grant.roles.clone(),
            },
        };
        merge_grant(&mut canonical, &grant);
    }
    for (index, user) in grants.users.iter().enumerate() {
        if user.is_empty() || user.contains(|c: char| c.is_whitespace() || c.is_control() || c == ':') {
            let field = format!("users[{index}]");
            return Err(Rejection::new(field, format!("is {user:?}"), "the name of a Unix user"));
        }
        push_unique(&mut canonical.users, user);
    }
    for (index, namespace) in grants.namespaces.iter().enumerate() {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        if namespace.is_empty() || !namespace.chars().all(is_allowed) {
            let field = format!("namespaces[{index}]");
            let accepted = "characters of `A-Z a-z 0-9 . _ - /`";
            return Err(Rejection::new(field, format!("is {namespace:?}"), accepted));
        }
        push_unique(&mut canonical.namespaces, namespace);
    }
    canonical.namespaces.sort();
    Ok(canonical)
}

fn push_unique(list: &mut Vec<String>, name: &String) {
    if !list.contains(name) {
        list.push(name.clone());
    }
}

fn merge_grant(grants: &mut Grants, grant: &Grant) {
    let position = grants
        .rights
        .binary_search_by_key(&grant.right, |existing| existing.right);
    let existing = match position {
        Ok(at) => &mut grants.rights[at],
        Err(at) => {
            grants.rights.insert(
                at,
                Grant {
                    right: grant.right,
                    roles: Vec::new(),
                },
            );
            &mut grants.rights[at]
        }
    };
    let merged: BTreeSet<String> = existing.roles.iter().chain(&grant.roles).cloned().collect();
    // Omit roles that another listed role already covers.
    let is_needed = |role: &&String| !merged.iter().any(|other| other != *role && covers(other, role));
    existing.roles = merged.iter().filter(is_needed).cloned().collect();
}

/// Adds validated grants.
pub(super) fn add(grants: &mut Grants, added: &Grants) {
    added.rights.iter().for_each(|grant| merge_grant(grants, grant));
    added.users.iter().for_each(|user| push_unique(&mut grants.users, user));
    for namespace in &added.namespaces {
        push_unique(&mut grants.namespaces, namespace);
    }
    grants.namespaces.sort();
}

/// Removes validated grants. The role `all` removes a permission for every role.
///
/// # Errors
/// Something is not granted explicitly, so removing it would have no effect, or less than intended.
pub(super) fn remove(grants: &mut Grants, removed: &Grants) -> Result<(), Rejection> {
    for grant in &removed.rights {
        let right = grant.right().name();
        let Some(position) = grants.rights.iter().position(|existing| existing.right == grant.right) else {
            let accepted = "a permission that the principal has";
            return Err(Rejection::new(
                "remove.rights",
                format!("names {right}, which is not granted"),
                accepted,
            ));
        };
        let existing = &mut grants.rights[position];
        if grant.roles.iter().any(|role| role == ALL) {
            existing.roles.clear();
        }
        for role in grant.roles.iter().filter(|role| *role != ALL) {
            let Some(position) = existing.roles.iter().position(|granted| granted == role) else {
                let problem = format!("names {right} for {role:?}, which is not granted explicitly");
                let accepted = format!("the roles of the grant: {}", existing.roles.join(", "));
                return Err(Rejection::new("remove.rights", problem, accepted));
            };
            existing.roles.remove(position);
        }
        if grants.rights[position].roles.is_empty() {
            grants.rights.remove(position);
        }
    }
    let lists = [
        ("users", &mut grants.users, &removed.users),
        ("namespaces", &mut grants.namespaces, &removed.namespaces),
    ];
    for (field, existing, removed) in lists {
        for name in removed {
            let Some(position) = existing.iter().position(|granted| granted == name) else {
                let problem = format!("names {name:?}, which is not granted");
                let accepted = format!("one of those granted: {}", existing.join(", "));
                return Err(Rejection::new(format!("remove.{field}"), problem, accepted));
            };
            existing.remove(position);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(list: &[(Right, &[&str])]) -> Grants {
        let grant = |(right, roles): &(Right, &[&str])| Grant {
            right: (*right).into(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        };
        Grants {
            rights: list.iter().map(grant).collect(),
            ..Grants::default()
        }
    }

    #[test]
    fn grants_are_sorted_and_deduplicated() {
        let given = grants(&[
            (Right::Run, &["web/a", "db", "web"]),
            (Right::List, &["all", "db"]),
            (Right::Run, &["x"]),
        ]);
        let wanted = grants(&[(Right::List, &["all"]), (Right::Run, &["db", "web", "x"])]);
        let canonical = validate(&given).unwrap();
        assert_eq!(canonical, wanted);
        assert_eq!(validate(&canonical).unwrap(), wanted);
    }

    #[test]
    fn removing_a_missing_grant_is_rejected() {
        let mut own = grants(&[(Right::List, &["db", "web"]), (Right::Admin, &[])]);
        let refusal = remove(&mut own.clone(), &grants(&[(Right::List, &["web/a"])])).unwrap_err();
        assert!(refusal.to_string().contains("db, web"), "{refusal}");
        remove(&mut own, &grants(&[(Right::List, &["web"]), (Right::Admin, &[])])).unwrap();
        assert_eq!(own, grants(&[(Right::List, &["db"])]));
        remove(&mut own, &grants(&[(Right::List, &["all"])])).unwrap();
        assert_eq!(own, Grants::default());
        assert!(remove(&mut own, &grants(&[(Right::Run, &["web"])])).is_err());
    }

    #[test]
    fn invalid_grants_are_rejected_with_their_field() {
        for (wrong, part) in [
            (grants(&[(Right::Unknown, &["web"])]), "rights[0].right"),
            (grants(&[(Right::List, &[])]), "rights[0].roles"),
            (grants(&[(Right::List, &["a b"])]), "rights[0].roles[0]"),
            (grants(&[(Right::Operate, &["web"])]), "rights[0].roles"),
        ] {
            assert_eq!(validate(&wrong).unwrap_err().field, part);
        }
        for (name, is_allowed) in [
            ("anna", true),
            ("a@b.c", true),
            ("", false),
            ("a:b", false),
            ("-a", false),
            ("admin", false),
        ] {
            assert_eq!(check_name(name).is_ok(), is_allowed, "{name:?}");
        }
    }
}
