//! Lookup of a task's user in the host's `/etc/passwd` and `/etc/group`.

use std::path::Path;

use crate::spec::User;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("user `{}` does not exist on this agent's host; create it, or start the agent with --default-user", .0.escape_debug())]
    Unknown(String),
    #[error("failed to read {path}: {source}")]
    Database { path: String, source: std::io::Error },
}

/// Returns the user with all its groups. Falls back to `default` if the name is empty or unknown.
pub(crate) fn find(name: &str, default: Option<&str>) -> Result<User, Error> {
    let (passwd, group) = (read("/etc/passwd")?, read("/etc/group")?);
    let names = std::iter::once(name).chain(default).filter(|name| !name.is_empty());
    let mut users = names.filter_map(|name| lookup(name, &passwd, &group));
    users.next().ok_or_else(|| Error::Unknown(name.to_owned()))
}

/// Returns this process's user and its name. If `/etc/passwd` lacks the user, as in a container, the name is the uid.
pub(crate) fn current() -> (String, User) {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let (passwd, number) = (read("/etc/passwd").unwrap_or_default(), uid.to_string());
    let line = passwd.lines().find(|line| line.split(':').nth(2) == Some(&number));
    let name = line.and_then(|line| line.split(':').next()).unwrap_or(&number);
    let groups = rustix::process::getgroups().unwrap_or_default();
    let groups = groups.into_iter().map(|group| group.as_raw()).collect();
    (name.to_owned(), User { uid, gid, groups })
}

fn lookup(name: &str, passwd: &str, group: &str) -> Option<User> {
    let line = passwd
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let mut fields = line.split(':').skip(1);
    let uid = fields.next()?.parse().ok()?;
    let gid = fields.next()?.parse().ok()?;
    let groups = std::iter::once(gid)
        .chain(supplementary_groups(name, gid, group))
        .collect();
    Some(User { uid, gid, groups })
}

/// Returns the groups in a group(5) file that list the user as a member, except its `primary` one.
pub(super) fn supplementary_groups(user: &str, primary: u32, file: &str) -> impl Iterator<Item = u32> {
    file.lines().filter_map(move |line| {
        let mut fields = line.split(':').skip(2);
        let id: u32 = fields.next()?.parse().ok()?;
        let is_member = fields.next()?.split(',').any(|member| member == user);
        (is_member && id != primary).then_some(id)
    })
}

fn read(path: &str) -> Result<String, Error> {
    std::fs::read(Path::new(path))
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .map_err(|source| Error::Database {
            path: path.to_owned(),
            source,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\nada:x:1000:1000:Ada:/home/ada:/bin/sh\nadam:x:7:8::/:/bin/sh\n";
    const GROUP: &str = "root:x:0:\naudio:x:29:adam,ada\nada:x:1000:ada\nvideo:x:44:adam\n";

    #[test]
    fn lookup_returns_the_primary_and_supplementary_groups() {
        let ada = User {
            uid: 1000,
            gid: 1000,
            groups: vec![1000, 29],
        };
        assert_eq!(lookup("ada", PASSWD, GROUP), Some(ada));
        assert_eq!(lookup("ad", PASSWD, GROUP), None);
        assert_eq!(lookup("ada:x", PASSWD, GROUP), None);
    }

    #[test]
    fn the_default_user_replaces_only_an_unknown_user() {
        assert_eq!(find("root", Some("nobody")).unwrap().uid, 0);
        assert!(find("no-such-user", Some("root")).is_ok());
        assert!(matches!(find("no-such-user", None), Err(Error::Unknown(_))));
        assert!(matches!(find("", None), Err(Error::Unknown(_))));
    }
}
