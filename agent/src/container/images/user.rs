//! Resolution of a user from the contents of an image's `/etc/passwd` and `/etc/group`.

/// A user, with the IDs used inside the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The supplementary groups. If a user was requested, they include the primary group. Otherwise a program could
    /// drop that group by switching its primary group, and so gain access to a file that denies the group.
    pub(super) groups: Vec<u32>,
    pub(super) name: String,
    pub(super) home: String,
}

/// Resolves `requested`, a user name or uid with an optional `:group`. An empty string means root. Without `:group`,
/// the user gets the groups that the image's files list.
///
/// # Errors
/// Fails if the image has no such user or group.
pub(super) fn find(requested: &str, passwd: &str, group: &str) -> Result<ImageUser, String> {
    let (user, explicit_group) = match requested.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (requested, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    let number: Option<u32> = user.parse().ok();
    let entries = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let entry = { entries }.find(|fields| match number {
        Some(uid) => fields.get(2).and_then(|field| field.parse().ok()) == Some(uid),
        None => fields.first() == Some(&user),
    });
    let field = |index: usize| entry.as_ref().and_then(|fields| fields.get(index).copied());
    let unknown = || format!("user {user:?} is not in the image's /etc/passwd");
    let uid = number.or_else(|| field(2)?.parse().ok()).ok_or_else(unknown)?;
    let name = field(0).unwrap_or(user).to_owned();
    let gid = match explicit_group {
        None => field(3).and_then(|gid| gid.parse().ok()).unwrap_or(0),
        Some(requested) => {
            let found = requested.parse().ok().or_else(|| {
                let mut lines = group.lines().map(|line| line.split(':'));
                lines.find_map(|mut fields| (fields.next() == Some(requested)).then(|| fields.nth(1)?.parse().ok())?)
            });
            found.ok_or_else(|| format!("group {requested:?} is not in the image's /etc/group"))?
        }
    };
    let mut groups = if requested.is_empty() { Vec::new() } else { vec![gid] };
    if explicit_group.is_none() {
        groups.extend(crate::container::users::supplementary_groups(&name, gid, group));
    }
    Ok(ImageUser {
        uid,
        gid,
        groups,
        name,
        home: field(5).filter(|home| !home.is_empty()).unwrap_or("/").to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_resolve_by_name_or_id() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\napp:x:100:101::/srv:/bin/sh\n";
        let group = "root:x:0:\nadm:x:4:app,x\napp:x:101:\nwheel:x:10:root\n";
        for (requested, ids, groups, home) in [
            ("", (0, 0), vec![10], "/root"),
            ("app", (100, 101), vec![101, 4], "/srv"),
            ("100", (100, 101), vec![101, 4], "/srv"),
            ("app:adm", (100, 4), vec![4], "/srv"),
            ("1000", (1000, 0), vec![0], "/"),
            ("1000:2000", (1000, 2000), vec![2000], "/"),
            ("0:0", (0, 0), vec![0], "/root"),
        ] {
            let found = find(requested, passwd, group).unwrap();
            assert_eq!(
                ((found.uid, found.gid), found.groups, found.home.as_str()),
                (ids, groups, home),
                "{requested}"
            );
        }
        assert_eq!(
            find("ann", passwd, group).unwrap_err(),
            "user \"ann\" is not in the image's /etc/passwd"
        );
        assert_eq!(
            find("app:x", passwd, group).unwrap_err(),
            "group \"x\" is not in the image's /etc/group"
        );
        assert_eq!(
            find("", "", "").unwrap().uid,
            0,
            "root resolves in an image without /etc/passwd and /etc/group"
        );
    }
}
