//! Lookup of a task's user in the host's `/etc/passwd` and `/etc/group`, and then in its other *name services*, such as
//! LDAP: nsswitch.conf(5).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::spec::User;

/// Prints the passwd(5) entry of the user `$1` and a line with its groups, or nothing for an unknown user. The host's
/// programs do the lookup, because a static program cannot load the modules of name services.
const QUERY: &str = r#"getent passwd -- "$1" || exit 0; id -G -- "$1""#;
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of a cached answer. A query costs more than the rest of a launch.
const ANSWER_LIFETIME: Duration = Duration::from_secs(30);

type Answer = Result<Option<User>, String>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("user `{}` does not exist on this agent's host; create it, or start the agent with --default-user", .0.escape_debug())]
    Unknown(String),
    #[error("failed to read {path}: {source}")]
    Database { path: String, source: std::io::Error },
    #[error("failed to look up user `{}` with getent and id: {reason}", .name.escape_debug())]
    NameService { name: String, reason: String },
}

/// Returns the user with all its groups. Falls back to `default` if the name is empty or unknown.
///
/// `running` returns the user of the container, if it already runs. Its checks and exec sessions then neither wait for a
/// name service nor fail with it.
pub(crate) fn find(name: &str, default: Option<&str>, running: impl Fn() -> Option<User>) -> Result<User, Error> {
    let passwd = read("/etc/passwd")?;
    let group = read("/etc/group")?;
    for name in std::iter::once(name).chain(default).filter(|name| !name.is_empty()) {
        if let Some(user) = lookup(name, &passwd, &group).or_else(&running) {
            return Ok(user);
        }
        let answer = cached_query(name).map_err(|reason| Error::NameService {
            name: name.to_owned(),
            reason,
        });
        if let Some(user) = answer? {
            return Ok(user);
        }
    }
    Err(Error::Unknown(name.to_owned()))
}

/// Returns the real user and the groups of a process: proc_pid_status(5).
pub(super) fn of_process(pid: u32) -> Option<User> {
    let status = read(&format!("/proc/{pid}/status")).ok()?;
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(ids);
    Some(User {
        uid: *field("Uid:")?.first()?,
        gid: *field("Gid:")?.first()?,
        groups: field("Groups:")?,
    })
}

fn cached_query(name: &str) -> Answer {
    static ANSWERS: Mutex<BTreeMap<String, (Instant, Answer)>> = Mutex::new(BTreeMap::new());
    ANSWERS
        .lock()
        .retain(|_, (received, _)| received.elapsed() < ANSWER_LIFETIME);
    if let Some((_, answer)) = ANSWERS.lock().get(name) {
        return answer.clone();
    }
    let answer = query(name);
    ANSWERS.lock().insert(name.to_owned(), (Instant::now(), answer.clone()));
    answer
}

fn query(name: &str) -> Answer {
    // getent takes a number for a uid.
    if name.parse::<u32>().is_ok() || !Path::new("/etc/nsswitch.conf").exists() {
        return Ok(None);
    }
    let mut command = proffer_plugins::command(Path::new("/bin/sh"));
    command.args(["-c", QUERY, "sh", name]);
    let output = proffer_plugins::output(command, QUERY_TIMEOUT)?;
    let output = String::from_utf8_lossy(&output);
    let (entry, groups) = output.split_once('\n').unwrap_or_default();
    // Permissions name users, so an entry that was found under another spelling does not match.
    let user = lookup(name, entry, "");
    Ok(user.map(|user| User {
        groups: ids(groups),
        ..user
    }))
}

fn ids(list: &str) -> Vec<u32> {
    list.split_whitespace().filter_map(|id| id.parse().ok()).collect()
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
        assert_eq!(find("root", Some("nobody"), || None).unwrap().uid, 0);
        assert!(find("no-such-user", Some("root"), || None).is_ok());
        assert!(matches!(find("no-such-user", None, || None), Err(Error::Unknown(_))));
        assert!(matches!(find("", None, || None), Err(Error::Unknown(_))));
        // getent would take this for the uid of root.
        assert!(matches!(find("0", None, || None), Err(Error::Unknown(_))));
    }
}
