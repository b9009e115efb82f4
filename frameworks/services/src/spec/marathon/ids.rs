//! Mapping of Marathon application ids, which are paths, to service ids, which are DNS labels.

use proffer_proto::Rejection;

use super::super::ServiceSpec;

/// The variable with the Marathon id. It also records which application a service came from.
pub(super) const APP_ID_VARIABLE: &str = "MARATHON_APP_ID";

/// Resolves an id relative to its group.
pub(super) fn absolute(id: &str, group: &str) -> String {
    let path = if id.starts_with('/') {
        id.to_owned()
    } else {
        format!("{group}/{id}")
    };
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Converts an application id to a service id: `/prod/web` becomes `prod-web`.
pub(super) fn service(id: &str) -> String {
    id.trim_matches('/').replace(['/', '.'], "-")
}

/// Rejects an application if its service id belongs to a different application. For example, `/a/b-c` and `/a-b/c` map
/// to the same service id.
pub(crate) fn same_application(existing: &ServiceSpec, requested: &ServiceSpec) -> Result<(), Rejection> {
    match (existing.env.get(APP_ID_VARIABLE), requested.env.get(APP_ID_VARIABLE)) {
        (Some(existing), Some(requested_id)) if existing != requested_id => {
            let problem = format!(
                "is `{}`, which already belongs to the application {existing}, not {requested_id}",
                requested.id
            );
            let accepted = format!(
                "an `id` that maps to another name, or `{}` after stopping {existing}",
                requested.id
            );
            Err(Rejection::new("id", problem, accepted))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_resolved_in_their_group() {
        for (id, group, path) in [
            ("web", "/", "/web"),
            ("/web/", "/shop", "/web"),
            ("web", "/shop", "/shop/web"),
            ("../db/kv", "/shop/web", "/shop/db/kv"),
            ("", "/", "/"),
        ] {
            assert_eq!(absolute(id, group), path);
        }
    }
}
