//! Discovery of the administrator token of a master on this machine, for programs of the same user.
//!
//! Each master creates symbolic links to its token file in a private directory, the *link directory*. There is one link
//! for each address of the master, named after that address. A stale link is harmless, because a token is sent only to
//! masters of its own cluster.

use std::fs::{self, DirBuilder};
use std::io;
use std::path::{Path, PathBuf};

use proffer_files::platform::{DirBuilderExt as _, owner, symlink};

use crate::platform::HAS_MASTERS;

/// The link directory of masters that run as root.
const ROOT_LINK_DIRECTORY: &str = "/run/proffer/administrators";
/// The token file of a master that was installed from the system package. That master's user cannot write to the link
/// directory.
const PACKAGED_TOKEN_FILE: &str = "/var/lib/proffer/master/admin";
const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Returns the link directory, or `None` for a non-root user who has neither a runtime nor a state directory.
pub fn directory() -> Option<PathBuf> {
    if own_uid() == Some(0) {
        return Some(ROOT_LINK_DIRECTORY.into());
    }
    let runtime = own_directory("XDG_RUNTIME_DIR").map(|runtime| runtime.join("proffer"));
    Some(runtime.or_else(state_directory)?.join("administrators"))
}

/// Returns Proffer's directory below `XDG_STATE_HOME`, which defaults to `~/.local/state`. It may not exist yet.
pub fn state_directory() -> Option<PathBuf> {
    let default = || Some(own_directory("HOME")?.join(".local/state"));
    Some(own_directory("XDG_STATE_HOME").or_else(default)?.join("proffer"))
}

/// Returns the absolute path in a variable, unless it belongs to another user, as it may after `su`.
fn own_directory(variable: &str) -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os(variable)?);
    let is_foreign = fs::metadata(&path).is_ok_and(|directory| owner(&directory) != own_uid());
    (path.is_absolute() && !is_foreign).then_some(path)
}

fn own_uid() -> Option<u32> {
    owner(&fs::metadata("/proc/self").ok()?)
}

/// Links a master's token file under each of its addresses (`host:port`), and removes dangling links.
///
/// # Errors
/// The links cannot be created. Clients then need the path of the file.
pub fn link(file: &Path, addresses: &[String]) -> io::Result<()> {
    let missing = || io::Error::new(io::ErrorKind::NotFound, "this user has no runtime or home directory");
    link_in(&directory().ok_or_else(missing)?, file, addresses)
}

fn link_in(directory: &Path, file: &Path, addresses: &[String]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    for entry in fs::read_dir(directory)?.flatten() {
        if !entry.path().exists() {
            // Another master may have removed it at the same time.
            let _ = fs::remove_file(entry.path());
        }
    }
    let target = std::path::absolute(file)?;
    for address in addresses {
        let link = directory.join(link_name(address));
        if fs::read_link(&link).is_ok_and(|current_target| current_target == target) {
            continue;
        }
        let _ = fs::remove_file(&link);
        symlink(&target, &link)?;
    }
    Ok(())
}

/// Returns the file name of the link for an address. For a loopback address the name includes the network namespace,
/// because the same loopback address means a different master in each namespace.
fn link_name(address: &str) -> String {
    let address = address.replace('/', "_");
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    let namespace = fs::read_link("/proc/thread-self/ns/net").unwrap_or_default();
    match LOOPBACK_HOSTS.contains(&host) {
        true => format!("{address} in {}", namespace.display()),
        false => address,
    }
}

/// Returns the readable token file of a local master with one of these addresses. Falls back to the file of the
/// packaged master, which may turn out to belong to another cluster.
pub fn find(addresses: &[String]) -> Option<PathBuf> {
    find_in(directory().as_deref(), Path::new(PACKAGED_TOKEN_FILE), addresses).filter(|_| HAS_MASTERS)
}

fn find_in(directory: Option<&Path>, packaged_file: &Path, addresses: &[String]) -> Option<PathBuf> {
    let linked = directory.and_then(|directory| {
        let mut links = addresses.iter().map(|address| directory.join(link_name(address)));
        links.find(|link| link.exists())
    });
    let path = linked.unwrap_or_else(|| packaged_file.to_owned());
    fs::File::open(&path).is_ok().then_some(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_file_is_found_by_the_addresses_of_its_master() {
        let directory = std::env::temp_dir().join(format!("proffer-administrators-{}", std::process::id()));
        let links = directory.join("links");
        fs::create_dir_all(&directory).unwrap();
        let files = ["a", "b", "package"].map(|name| directory.join(name));
        files.iter().for_each(|file| fs::write(file, "token").unwrap());
        let addresses = |list: &[&str]| list.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>();
        let find = |list: &[&str]| find_in(Some(&links), &files[2], &addresses(list));
        link_in(&links, &files[0], &addresses(&["127.0.0.1:1", "n1:1"])).unwrap();
        link_in(&links, &files[1], &addresses(&["127.0.0.1:2"])).unwrap();
        let real = |path: Option<PathBuf>| path.and_then(|path| fs::canonicalize(path).ok());
        assert_eq!(real(find(&["n2:1", "n1:1"])), Some(files[0].clone()));
        assert_eq!(real(find(&["127.0.0.1:2"])), Some(files[1].clone()));
        assert_eq!(find(&["127.0.0.1:3", "n2:5050"]), Some(files[2].clone()));
        assert_eq!(fs::metadata(&links).unwrap().mode() & 0o777, 0o700);

        // Another master takes over the address, and dangling links are removed.
        link_in(&links, &files[1], &addresses(&["n1:1"])).unwrap();
        assert_eq!(real(find(&["n1:1"])), Some(files[1].clone()));
        fs::remove_file(&files[0]).unwrap();
        link_in(&links, &files[1], &[]).unwrap();
        assert_eq!(fs::read_dir(&links).unwrap().count(), 2);
        fs::remove_dir_all(directory).unwrap();
    }
}
