//! The credentials file. It has one line for each context, which is a named cluster that the user has logged in to. A
//! line holds the masters' addresses, the token, and the token's expiry in seconds since 1970.
//!
//! ```text
//! 10.0.0.1:5050,10.0.0.2:5050 pfr_principal_… 1798675200 name=prod user=anna members=10.0.0.1:5050,10.0.0.2:5050 current
//! # 10.1.0.1:5050 - - name=staging
//! ```
//!
//! Older releases write and read only the first three words of a line. The line of a context without a token begins
//! with `#`, so that older releases skip it.

use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_files::atomic::write_private;
use proffer_files::platform::{DirBuilderExt as _, mode};
use proffer_identity::{Pin, Token};
use proffer_proto::internal::address::{host, is_loopback};
use proffer_proto::masters::MastersList;
use proffer_proto::permissions::shell_word;
use proffer_sdk::Masters;

use crate::exit::Failure;
use crate::platform;

/// Default address of a master on this machine.
pub(crate) const DEFAULT_MASTER: &str = "127.0.0.1:5050";
/// The built-in context for the master on this machine. It has no token, so the administrator's token file is used.
pub(crate) const LOCAL: &str = "local";
const ABSENT: &str = "-";
const NAME_BYTES_MAX: usize = 64;

/// A cluster and the token for it. It does not implement `Debug`, because the token is a secret.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Context {
    pub(crate) name: String,
    pub(crate) addresses: Vec<String>,
    /// The subset of `addresses` that the masters reported. The others were entered by the user, and are kept when the
    /// group of masters changes.
    members: Vec<String>,
    /// Absent after `proffer logout`.
    pub(crate) token: Option<String>,
    pub(crate) expires: Option<i64>,
    pub(crate) user: Option<String>,
    pub(crate) is_current: bool,
}

impl Context {
    pub(crate) fn new(name: &str, addresses: &[String]) -> Self {
        Self {
            name: name.to_owned(),
            addresses: addresses.to_vec(),
            ..Self::default()
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (addresses, token, rest) = match words[..] {
            ["#", addresses, ABSENT, ref rest @ ..] => (addresses, None, rest),
            [addresses, token, ref rest @ ..] if !addresses.starts_with('#') => (addresses, Some(token), rest),
            _ => return None,
        };
        let field = |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let list = |text: &str| text.split(',').map(str::to_owned).collect();
        Some(Self {
            name: field("name").unwrap_or_default().to_owned(),
            addresses: list(addresses),
            members: field("members").map(list).unwrap_or_default(),
            token: token.map(str::to_owned),
            expires: rest.first().and_then(|word| word.parse().ok()),
            user: field("user").map(str::to_owned),
            is_current: rest.contains(&"current"),
        })
    }

    /// Returns the fingerprint of the cluster's key.
    pub(crate) fn pin(&self) -> Option<Pin> {
        pin(self.token.as_deref()?)
    }

    pub(crate) fn has_any_address(&self, addresses: &[String]) -> bool {
        self.addresses.iter().any(|address| addresses.contains(address))
    }

    /// Updates the addresses from the masters' current membership.
    pub(crate) fn update_masters(&mut self, group: &MastersList) {
        // A client on another host must ignore a master's loopback address, which would lead to the client's own
        // machine.
        let is_remote = !self.addresses.iter().any(|address| is_loopback(address));
        let members = group.masters.iter().map(|master| master.address.clone());
        let members: Vec<String> = members
            .filter(|address| address.parse::<Masters>().is_ok() && !(is_remote && is_loopback(address)))
            .collect();
        if members.is_empty() {
            return;
        }
        let previous_members = std::mem::replace(&mut self.members, members.clone());
        self.addresses
            .retain(|address| members.contains(address) || !previous_members.contains(address));
        for member in members {
            if !self.addresses.contains(&member) {
                self.addresses.push(member);
            }
        }
    }

    fn write(&self, text: &mut String) -> fmt::Result {
        use fmt::Write as _;
        let mark = if self.token.is_some() { "" } else { "# " };
        let token = self.token.as_deref().unwrap_or(ABSENT);
        let expires = self.expires.map_or(ABSENT.to_owned(), |expires| expires.to_string());
        write!(
            text,
            "{mark}{} {token} {expires} name={}",
            self.addresses.join(","),
            self.name
        )?;
        if let Some(user) = &self.user {
            write!(text, " user={user}")?;
        }
        if !self.members.is_empty() {
            write!(text, " members={}", self.members.join(","))?;
        }
        writeln!(text, "{}", if self.is_current { " current" } else { "" })
    }
}

/// The parsed credentials file.
#[derive(Clone)]
pub(crate) struct Contexts {
    /// Always contains [`LOCAL`].
    pub(crate) all: Vec<Context>,
    /// Lines that are not contexts; they are preserved.
    comments: String,
}

impl Contexts {
    pub(crate) fn load() -> Result<Self, Failure> {
        let text = file().map(|path| read(&path)).transpose()?;
        Ok(Self::parse(&text.unwrap_or_default()))
    }

    /// Changes the file under a lock, so that concurrent commands lose no change.
    pub(crate) fn update<T>(change: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let path = file().ok_or_else(|| {
            let text = "there is no home directory for the credentials file; set PROFFER_MASTER and PROFFER_CREDENTIAL instead";
            Failure::unsupported(text)
        })?;
        let failed = |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
        let directory = path.parent().unwrap_or(&path);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        let lock = created.and_then(|()| platform::open_lock(directory)).map_err(failed)?;
        // Some network file systems cannot lock a directory.
        let _ = lock.lock();
        let mut contexts = Self::parse(&read(&path)?);
        let result = change(&mut contexts)?;
        write_private(&path, contexts.text()).map_err(failed)?;
        Ok(result)
    }

    pub(crate) fn parse(text: &str) -> Self {
        let mut contexts = Self {
            all: Vec::new(),
            comments: String::new(),
        };
        for line in text.lines() {
            match Context::parse(line) {
                Some(context) => contexts.all.push(context),
                None => contexts.comments += &format!("{line}\n"),
            }
        }
        if contexts.get(LOCAL).is_err() {
            contexts.all.push(Context::new(LOCAL, &[DEFAULT_MASTER.to_owned()]));
        }
        for index in 0..contexts.all.len() {
            if contexts.all[index].name.is_empty() {
                contexts.all[index].name = contexts.unused_name(host(&contexts.all[index].addresses[0]));
            }
        }
        contexts
    }

    fn text(&self) -> String {
        let mut text = self.comments.clone();
        for context in self
            .all
            .iter()
            .filter(|context| context.name != LOCAL || context.is_current)
        {
            context.write(&mut text).expect("writing to a String cannot fail");
        }
        text
    }

    pub(crate) fn current(&self) -> Option<&Context> {
        self.all.iter().find(|context| context.is_current)
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.all
            .iter()
            .find(|context| context.name == name)
            .ok_or_else(|| Failure::not_found(format!("no context is named `{name}`; `proffer context ls` lists them")))
    }

    /// Returns a context for modification. Fails for the built-in one.
    pub(crate) fn get_mut(&mut self, name: &str) -> Result<&mut Context, Failure> {
        self.get(name)?;
        let found = self
            .all
            .iter_mut()
            .find(|context| context.name == name && name != LOCAL);
        found.ok_or_else(|| Failure::usage(format!("the context `{LOCAL}` is built in and cannot be changed")))
    }

    pub(crate) fn select(&mut self, name: &str) -> Result<(), Failure> {
        self.get(name)?;
        for context in &mut self.all {
            context.is_current = context.name == name;
        }
        Ok(())
    }

    /// Returns a valid, unused name that is derived from `wanted`.
    pub(crate) fn unused_name(&self, wanted: &str) -> String {
        let valid = wanted.chars().map(|c| if is_name_char(c) { c } else { '-' });
        let base: String = valid.skip_while(|c| *c == '-').take(NAME_BYTES_MAX - 8).collect();
        let base = if base.is_empty() { "cluster".to_owned() } else { base };
        let mut names = std::iter::once(base.clone()).chain((2..).map(|number| format!("{base}-{number}")));
        names.find(|name| self.get(name).is_err()).unwrap_or_default()
    }
}

/// Checks the name for a new context.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let is_valid =
        (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('-') && name.chars().all(is_name_char);
    let text = match name {
        LOCAL => format!("the context `{LOCAL}` is built in; choose another name"),
        _ if is_valid => return Ok(()),
        _ => format!(
            "invalid context name {name:?}: use 1 to {NAME_BYTES_MAX} characters of `A-Z a-z 0-9 . _ @ -`, and no leading `-`"
        ),
    };
    Err(Failure::usage(text))
}

/// Returns the fingerprint of the cluster key in a token.
pub(crate) fn pin(token: &str) -> Option<Pin> {
    Token::from_setting(token).ok().map(|token| token.pin)
}

/// Replaces a token, if it is in the file.
pub(crate) fn replace(old: &str, new: &str) -> Result<(), Failure> {
    let has_token = |context: &Context| context.token.as_deref() == Some(old);
    if old == new || !Contexts::load().is_ok_and(|contexts| contexts.all.iter().any(has_token)) {
        return Ok(());
    }
    Contexts::update(|contexts| {
        for context in contexts.all.iter_mut().filter(|context| has_token(context)) {
            context.token = Some(new.to_owned());
        }
        Ok(())
    })
}

/// The time since the file was written.
pub(crate) fn age() -> Option<Duration> {
    fs::metadata(file()?).ok()?.modified().ok()?.elapsed().ok()
}

pub(crate) fn file() -> Option<PathBuf> {
    Some(platform::config_directory()?.join("proffer").join("credentials"))
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._@-".contains(c)
}

/// Reads the file; a missing one is empty. Rejects a file whose mode lets other users read it. On Windows the
/// access control list of its directory protects it, and is not checked.
fn read(path: &Path) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        metadata => metadata.map_err(failed)?,
    };
    if mode(&metadata).is_ok_and(|mode| mode & 0o077 != 0) {
        let path = path.display().to_string();
        let text = format!("{path}: others can read it; run `chmod 600 {}`", shell_word(&path));
        return Err(Failure::usage(text));
    }
    fs::read_to_string(path).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use proffer_proto::masters::Master;

    use super::*;

    #[test]
    fn a_file_of_an_older_release_gets_names_and_keeps_its_first_words() {
        let mut contexts = Contexts::parse("# mine\na:1,b:1 t1 5\na:2 t2\n[::1]:1 t3\n");
        assert!(contexts.current().is_none());
        contexts.select("a-2").unwrap();
        contexts.get_mut("1").unwrap().token = None;
        let text = "# mine\na:1,b:1 t1 5 name=a\na:2 t2 - name=a-2 current\n# [::1]:1 - - name=1\n";
        assert_eq!(contexts.text(), text);
        assert!(Contexts::parse(text).all == contexts.all);
    }

    #[test]
    fn a_context_follows_its_group_and_keeps_typed_addresses() {
        let mut context = Context::new("prod", &["balancer:1".to_owned(), "a:1".to_owned()]);
        let mut update_masters = |members: &[&str]| {
            let master = |address: &&str| Master {
                address: (*address).to_owned(),
                ..Master::default()
            };
            context.update_masters(&MastersList {
                masters: members.iter().map(master).collect(),
                ..MastersList::default()
            });
            context.addresses.join(",")
        };
        assert_eq!(update_masters(&["127.0.0.1:1"]), "balancer:1,a:1");
        assert_eq!(update_masters(&["b:1", "a:1"]), "balancer:1,a:1,b:1");
        assert_eq!(update_masters(&["b:1", "c:1"]), "balancer:1,b:1,c:1");
    }

    #[test]
    fn names_cannot_break_a_line_or_look_like_flags() {
        for name in ["", "a b", "a\nb", "-x", LOCAL, &"x".repeat(65)] {
            assert!(check_name(name).is_err(), "{name}");
            check_name(&Contexts::parse("").unused_name(name)).unwrap();
        }
    }

    #[test]
    fn a_file_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("credentials");
        assert_eq!(read(&path).unwrap(), "");
        fs::write(&path, "text").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(read(&path).unwrap_err().message.contains("`chmod 600 /"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read(&path).unwrap(), "text");
    }
}
