//! The credential that commands show masters.
//!
//! It is that of the variable `PROFFER_CREDENTIAL`, else that of `proffer login`. Else the SDK looks for the administrator's token of a master
//! of this machine.
//! `proffer login` keeps one for each cluster, in lines of the masters' addresses, the token, and the time of its end in seconds since 1970:
//!
//! ```text
//! 10.0.0.1:5050,10.0.0.2:5050 pfr_principal_… 1798675200
//! ```

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::utc;
use proffer_proto::whole_file::write_secretly;
use proffer_sdk::{CREDENTIAL_VARIABLE, Credential, Masters};

use crate::exit::{Failure, FailureKind};

/// People are told so long before their token ends.
const WARNED_BEFORE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// Reads addresses of masters, and finds the credential for them.
pub(crate) fn masters(text: &str) -> Result<Masters, String> {
    let masters: Masters = text
        .parse()
        .map_err(|error: proffer_sdk::InvalidMasters| error.to_string())?;
    if std::env::var_os(CREDENTIAL_VARIABLE).is_some_and(|value| !value.is_empty()) {
        return Ok(masters);
    }
    match find(&masters)? {
        Some(credential) => Ok(masters.with_credential(Some(credential))),
        None => Ok(masters),
    }
}

fn find(masters: &Masters) -> Result<Option<Credential>, String> {
    if let Some(path) = file()
        && let Some(text) = read(&path)?
        && let Some(line) = text.lines().filter_map(Line::of).find(|line| line.is_for(masters))
    {
        line.warn();
        let credential = Credential::read(line.token);
        return credential
            .map(Some)
            .map_err(|error| format!("{}: {error}", path.display()));
    }
    Ok(None)
}

/// One cluster's line.
struct Line<'a> {
    addresses: &'a str,
    token: &'a str,
    ends: Option<u64>,
}

impl<'a> Line<'a> {
    fn of(text: &'a str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            addresses: words.next()?,
            token: words.next()?,
            ends: words.next().and_then(|ends| ends.parse().ok()),
        })
    }

    fn is_for(&self, masters: &Masters) -> bool {
        let mut own = self.addresses.split(',');
        own.any(|own| masters.addresses().iter().any(|address| address == own))
    }

    /// Tells a person whose token ends soon.
    fn warn(&self) {
        let now = utc::now();
        if let Some(ends) = self.ends
            && ends < (now + WARNED_BEFORE).as_secs()
        {
            let ends = utc::show(i64::try_from(ends).unwrap_or(i64::MAX));
            eprintln!("your token ends at {ends}; an administrator can run \"proffer access renew\"");
        }
    }
}

/// Keeps the token of a cluster in the place of an earlier one.
pub(crate) fn keep(masters: &Masters, token: &str, ends_ms: Option<i64>) -> Result<PathBuf, Failure> {
    let path = file().ok_or_else(|| {
        let text = "there is no home directory to keep the token in; PROFFER_CREDENTIAL can hold it";
        Failure::new(FailureKind::Unsupported, text)
    })?;
    let failed =
        |error: std::io::Error| Failure::new(FailureKind::Failed, format!("cannot write {}: {error}", path.display()));
    let before = read(&path).map_err(|error| Failure::new(FailureKind::Failed, error))?;
    let text = with(&before.unwrap_or_default(), masters, token, ends_ms);
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(failed)?;
    }
    write_secretly(&path, text).map_err(failed)?;
    Ok(path)
}

/// Puts a token in the place of another, if that one is kept.
pub(crate) fn replace(before: &str, after: &str) -> Result<(), Failure> {
    let Some(path) = file().filter(|_| before != after) else {
        return Ok(());
    };
    let Some(text) = read(&path).ok().flatten().filter(|text| text.contains(before)) else {
        return Ok(());
    };
    let written = write_secretly(&path, text.replace(before, after));
    written.map_err(|error| Failure::new(FailureKind::Failed, format!("cannot write {}: {error}", path.display())))
}

fn with(before: &str, masters: &Masters, token: &str, ends_ms: Option<i64>) -> String {
    let others = before
        .lines()
        .filter(|line| Line::of(line).is_none_or(|line| !line.is_for(masters)));
    let ends = ends_ms.map_or(String::new(), |ends| format!(" {}", ends / 1000));
    let own = format!("{masters} {token}{ends}");
    others.chain([own.as_str()]).map(|line| format!("{line}\n")).collect()
}

/// The text of the file, if there is one. One that others can read is refused: they have the token already.
fn read(path: &Path) -> Result<Option<String>, String> {
    let failed = |error: std::io::Error| format!("cannot read {}: {error}", path.display());
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata.map_err(failed)?,
    };
    if metadata.mode() & 0o077 != 0 {
        return Err(format!("{}: others can read it; \"chmod 600\" it", path.display()));
    }
    fs::read_to_string(path).map(Some).map_err(failed)
}

fn file() -> Option<PathBuf> {
    let of = |name: &str| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let directory = of("XDG_CONFIG_HOME").or_else(|| of("HOME").map(|home| home.join(".config")));
    Some(directory?.join("proffer/credentials"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn each_cluster_has_a_line() {
        let masters = |text: &str| text.parse::<Masters>().unwrap();
        let text = with("", &masters("a:1,b:1"), "t1", Some(5000));
        let text = with(&text, &masters("c:1"), "t2", None);
        assert_eq!(text, "a:1,b:1 t1 5\nc:1 t2\n");
        let text = with(&text, &masters("b:1"), "t3", None);
        assert_eq!(text, "c:1 t2\nb:1 t3\n");
    }

    #[test]
    fn a_file_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("credentials");
        assert_eq!(read(&path), Ok(None));
        fs::write(&path, "text").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(read(&path).unwrap_err().contains("\"chmod 600\" it"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read(&path), Ok(Some("text".to_owned())));
    }
}
