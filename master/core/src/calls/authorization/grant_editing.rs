//! Validation, normalization, addition and removal of grants.

use std::collections::BTreeSet;

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::{Rejection, roles};

use super::permissions::{ALL, covers};
use super::required_permission;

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
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@');
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins_well && name.len() <= NAME_BYTES_MAX && name.chars().all(good) && !RESERVED.contains(&name) {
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
pub(super) fn everything() -> Grants {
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
pub(super) fn checked(grants: &Grants) -> Result<Grants, Rejection> {
    let mut sorted = Grants::default();
    for (index, grant) in grants.rights.iter().enumerate() {
        let at = |rejection: Rejection| rejection.at(index).within("rights");
        let right = Right::try_from(grant.right)
            .ok()
            .filter(|right| *right != Right::Unknown);
        let Some(right) = right else {
            let accepted = RIGHTS.map(required_permission::name).join(", ");
            return Err(at(Rejection::new("right", "is not a known permission", accepted)));
        };
        if is_cluster_wide(right) {
            if let Some(role) = grant.roles.iter().find(|role| *role != ALL) {
                let problem = format!(
                    "is {role:?}, but {} is for the whole cluster",
                    required_permission::name(right)
                );
                return Err(at(Rejection::new("roles", problem, "no role")));
            }
        } else if grant.roles.is_empty() {
            let accepted = format!("one role or more, or `{ALL}`");
            return Err(at(Rejection::new("roles", "is empty", accepted)));
        }
        for (index, role) in grant.roles.iter().enumerate() {
            roles::check(role, &format!("roles[{index}]")).map_err(at)?;
        }
        let grant = Grant {
            right: right.into(),
            roles: match is_cluster_wide(right) {
                true => Vec::new(),
                false => grant.roles.clone(),
            },
        };
        put(&mut sorted, &grant);
    }
    for (index, user) in grants.users.iter().enumerate() {
        if user.is_empty() || user.contains(|c: char| c.is_whitespace() || c.is_control() || c == ':') {
            let field = format!("users[{index}]");
            return Err(Rejection::new(field, format!("is {user:?}"), "the name of a Unix user"));
        }
        push(&mut sorted.users, user);
    }
    for (index, namespace) in grants.namespaces.iter().enumerate() {
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        if namespace.is_empty() || !namespace.chars().all(good) {
            let field = format!("namespaces[{index}]");
            let accepted = "characters of `A-Z a-z 0-9 . _ - /`";
            return Err(Rejection::new(field, format!("is {namespace:?}"), accepted));
        }
        push(&mut sorted.namespaces, namespace);
    }
    sorted.namespaces.sort();
    Ok(sorted)
}

fn push(list: &mut Vec<String>, name: &String) {
    if !list.contains(name) {
        list.push(name.clone());
    }
}

fn put(grants: &mut Grants, grant: &Grant) {
    let place = grants.rights.binary_search_by_key(&grant.right, |known| known.right);
    let known = match place {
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
    let all: BTreeSet<String> = known.roles.iter().chain(&grant.roles).cloned().collect();
    // Omit roles that another listed role already covers.
    let needed = |role: &&String| !all.iter().any(|other| other != *role && covers(other, role));
    known.roles = all.iter().filter(needed).cloned().collect();
}

/// Adds validated grants.
pub(super) fn add(grants: &mut Grants, more: &Grants) {
    more.rights.iter().for_each(|grant| put(grants, grant));
    more.users.iter().for_each(|user| push(&mut grants.users, user));
    for namespace in &more.namespaces {
        push(&mut grants.namespaces, namespace);
    }
    grants.namespaces.sort();
}

/// Removes validated grants. The role `all` removes a permission for every role.
///
/// # Errors
/// Something is not granted explicitly, so removing it would have no effect, or less than intended.
pub(super) fn remove(grants: &mut Grants, less: &Grants) -> Result<(), Rejection> {
    for grant in &less.rights {
        let right = required_permission::name(grant.right());
        let Some(at) = grants.rights.iter().position(|known| known.right == grant.right) else {
            let accepted = "a permission that the principal has";
            return Err(Rejection::new(
                "remove.rights",
                format!("names {right}, which is not granted"),
                accepted,
            ));
        };
        let known = &mut grants.rights[at];
        if grant.roles.iter().any(|role| role == ALL) {
            known.roles.clear();
        }
        for role in grant.roles.iter().filter(|role| *role != ALL) {
            let Some(at) = known.roles.iter().position(|granted| granted == role) else {
                let problem = format!("names {right} for {role:?}, which is not granted explicitly");
                let accepted = format!("the roles of the grant: {}", known.roles.join(", "));
                return Err(Rejection::new("remove.rights", problem, accepted));
            };
            known.roles.remove(at);
        }
        if grants.rights[at].roles.is_empty() {
            grants.rights.remove(at);
        }
    }
    let lists = [
        ("users", &mut grants.users, &less.users),
        ("namespaces", &mut grants.namespaces, &less.namespaces),
    ];
    for (field, known, less) in lists {
        for name in less {
            let Some(at) = known.iter().position(|granted| granted == name) else {
                let problem = format!("names {name:?}, which is not granted");
                let accepted = format!("one of those granted: {}", known.join(", "));
                return Err(Rejection::new(format!("remove.{field}"), problem, accepted));
            };
            known.remove(at);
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
    fn grants_have_one_order_and_name_nothing_twice() {
        let given = grants(&[
            (Right::Run, &["web/a", "db", "web"]),
            (Right::List, &["all", "db"]),
            (Right::Run, &["x"]),
        ]);
        let wanted = grants(&[(Right::List, &["all"]), (Right::Run, &["db", "web", "x"])]);
        let sorted = checked(&given).unwrap();
        assert_eq!(sorted, wanted);
        assert_eq!(checked(&sorted).unwrap(), wanted);
    }

    #[test]
    fn what_is_taken_away_must_be_there() {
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
    fn what_is_no_grant_is_refused_by_name() {
        for (wrong, part) in [
            (grants(&[(Right::Unknown, &["web"])]), "rights[0].right"),
            (grants(&[(Right::List, &[])]), "rights[0].roles"),
            (grants(&[(Right::List, &["a b"])]), "rights[0].roles[0]"),
            (grants(&[(Right::Operate, &["web"])]), "rights[0].roles"),
        ] {
            assert_eq!(checked(&wrong).unwrap_err().field, part);
        }
        for (name, good) in [
            ("anna", true),
            ("a@b.c", true),
            ("", false),
            ("a:b", false),
            ("-a", false),
            ("admin", false),
        ] {
            assert_eq!(check_name(name).is_ok(), good, "{name:?}");
        }
    }
}
