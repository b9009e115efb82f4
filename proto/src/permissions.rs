//! Permission rules that masters and schedulers share.
//!
//! A `Right` is one kind of permission, such as `list`, `read` or `run`. `Grants` holds a principal's rights, each for
//! a set of roles, and the Unix users that its tasks may run as.
//!
//! A scheduler runs tasks under its own credential, so the masters cannot check a service or job against the
//! permissions of the user who submits it. The scheduler makes that check, with the same functions that the masters use
//! for frameworks.

mod requests;

pub use requests::{ADMINISTRATOR, NotForwarded, Recipient, framework_roles, subject_role};

use crate::access::{Grant, Grants, Right};
use crate::roles;
use crate::v1::scheduler::event::{Ask, ask};
use crate::v1::{FrameworkInfo, Label};

/// The wildcard in a grant: every role, every namespace, or every Unix user except root.
pub const ALL: &str = "all";
/// The Unix user root, which [`ALL`] does not include. It must be granted by name.
pub const ROOT: &str = "root";
/// The Unix user of a principal without a granted user.
pub const DEFAULT_USER: &str = "nobody";
/// The framework label that marks a *shared* scheduler, which runs workloads for several roles. Such a scheduler
/// authorizes each request itself, by the role of the affected workload. The masters therefore forward to it the
/// requests of callers from any role that it serves.
pub const SHARED_LABEL: &str = "proffer.shared";

/// Returns true if a granted role or namespace includes `name`: it is equal, an ancestor, or [`ALL`].
pub fn covers(granted: &str, name: &str) -> bool {
    granted == ALL || roles::is_within(name, granted)
}

/// Returns true if a framework has the label [`SHARED_LABEL`].
pub fn is_shared(framework: &FrameworkInfo) -> bool {
    let mut labels = framework.labels.iter().flat_map(|labels| &labels.labels);
    labels.any(|label: &Label| label.key == SHARED_LABEL && label.value() == "true")
}

impl Right {
    /// The name that commands and files use, such as `list`.
    pub fn name(self) -> String {
        self.as_str_name().to_ascii_lowercase()
    }

    /// Returns true if this permission implies `other`.
    pub fn includes(self, other: Right) -> bool {
        self == other || other == Right::List && matches!(self, Right::Read | Right::Exec | Right::Manage)
    }

    /// Returns true if the permission applies to the whole cluster, and so takes no role.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Right::Operate | Right::Admin | Right::Metrics)
    }
}

impl Grants {
    /// The administrator's permissions over workloads: every role and every user.
    pub fn unrestricted() -> Self {
        let all = || vec![ALL.to_owned()];
        Self::for_workloads(all(), all(), all(), vec![ALL.to_owned(), ROOT.to_owned()])
    }

    /// Returns the roles for which a permission is granted, directly or by implication. A role may occur twice.
    pub fn roles(&self, right: Right) -> impl Iterator<Item = &str> {
        let grants = self.rights.iter().filter(move |grant| grant.right().includes(right));
        grants.flat_map(|grant| &grant.roles).map(String::as_str)
    }

    /// Returns true if the permission is granted for any role.
    pub fn has(&self, right: Right) -> bool {
        self.rights.iter().any(|grant| grant.right().includes(right))
    }

    /// Returns true if the permission is granted for the role.
    pub fn may(&self, right: Right, role: &str) -> bool {
        self.roles(right).any(|granted| covers(granted, role))
    }

    /// Returns true if the permission is granted for every role.
    pub fn may_all(&self, right: Right) -> bool {
        self.roles(right).any(|granted| granted == ALL)
    }

    /// Returns the only role in which the principal may run workloads. `None` if there are several or none, or if the
    /// permission `run` is granted for [`ALL`].
    pub fn only_role(&self) -> Option<&str> {
        let mut roles = self.roles(Right::Run);
        roles.next().filter(|role| *role != ALL && roles.next().is_none())
    }

    /// Returns the Unix users that tasks may run as.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let default = self.users.is_empty().then_some(DEFAULT_USER);
        self.users.iter().map(String::as_str).chain(default)
    }

    /// Returns the Unix user for a task that specifies none.
    pub fn default_user(&self) -> &str {
        self.users().find(|user| *user != ALL).unwrap_or(DEFAULT_USER)
    }

    /// Returns true if tasks may run as the user. [`ALL`] does not include root, by name or by number.
    pub fn may_run_as(&self, user: &str) -> bool {
        let is_root = user == ROOT || user.trim_start_matches(['+', '0']).is_empty() && !user.is_empty();
        let mut granted = self.users();
        match is_root {
            true => granted.any(|granted| granted == ROOT),
            false => granted.any(|granted| granted == user || granted == ALL),
        }
    }

    /// Authorizes the Unix user of a task without an image. `inherited` is the framework's user, which applies if the
    /// task specifies none.
    ///
    /// Returns the user to fill in, if the task specifies none and may not run as the inherited one.
    ///
    /// # Errors
    /// The named user is not granted.
    pub fn check_user(
        &self,
        caller: &str,
        requested: Option<&str>,
        inherited: &str,
    ) -> Result<Option<&str>, crate::Rejection> {
        match requested.filter(|user| !user.is_empty()) {
            Some(user) if self.may_run_as(user) => Ok(None),
            Some(user) => Err(self.user_rejection(caller, "user", user)),
            None if self.may_run_as(inherited) => Ok(None),
            None => Ok(Some(self.default_user())),
        }
    }

    /// Builds the rejection of a Unix user that is not granted, with the command that grants it.
    pub fn user_rejection(&self, caller: &str, field: &str, user: &str) -> crate::Rejection {
        let granted: Vec<&str> = self.users().collect();
        let accepted = format!(
            "for {caller}: {}; an administrator can run \"proffer access grant {caller} --user {}\"",
            granted.join(", "),
            shell_word(user)
        );
        crate::Rejection::new(field, format!("is {user:?}"), accepted)
    }

    /// Returns true if a permission on the services and jobs of a role is granted. Here `run` implies `list` and
    /// `read`, because a caller who can change a workload can see it.
    pub fn may_on_workload(&self, right: Right, role: &str) -> bool {
        self.may(right, role) || self.may(Right::Run, role)
    }

    /// Authorizes a request's method for the roles that it concerns, which [`Grants::forward`] chooses.
    ///
    /// # Errors
    /// The caller lacks the method's permission: `list` for GET and HEAD, otherwise `run`.
    pub fn admit<'a>(&self, method: &str, scope: Scope<'a>) -> Result<(), Denied<'a>> {
        let right = match method {
            "GET" | "HEAD" => Right::List,
            _ => Right::Run,
        };
        match scope {
            Scope::Roles(roles) => match roles.iter().find(|role| !self.may_on_workload(right, role)) {
                None => Ok(()),
                Some(role) => Err(Denied {
                    right,
                    role,
                    is_hidden: !roles.iter().any(|role| self.may_on_workload(Right::List, role)),
                }),
            },
            // The scheduler knows the workload's role, so it can give the more precise denial.
            Scope::Shared(served) if self.overlaps(served) => Ok(()),
            Scope::Shared(served) => Err(Denied {
                right,
                role: served.first().copied().unwrap_or(ALL),
                is_hidden: true,
            }),
        }
    }

    /// Returns true if the caller may list or run workloads in at least one of these roles, or in a child of one.
    pub fn overlaps(&self, served: &[&str]) -> bool {
        let mut own_roles = self.roles(Right::List).chain(self.roles(Right::Run));
        own_roles.any(|role| served.iter().any(|served| covers(role, served) || covers(served, role)))
    }

    /// Writes the permissions over workloads into an `Ask`, the event that carries an HTTP request to a scheduler.
    pub fn write_to(&self, ask: &mut Ask) {
        let roles = |right| self.roles(right).map(str::to_owned).collect();
        ask.roles = roles(Right::Run);
        ask.permissions = Some(ask::Permissions {
            list: roles(Right::List),
            read: roles(Right::Read),
            users: self.users.clone(),
        });
    }

    /// Reads the permissions over workloads from a request.
    ///
    /// An older master sends only the roles for `run`. Such a master has already checked `list` for every role of the
    /// framework, and does not restrict users.
    pub fn read_from(ask: &Ask) -> Self {
        let all = || vec![ALL.to_owned()];
        let ask::Permissions { list, read, users } = ask.permissions.clone().unwrap_or_else(|| ask::Permissions {
            list: all(),
            read: if ask.reads() { all() } else { Vec::new() },
            users: Self::unrestricted().users,
        });
        Self::for_workloads(list, read, ask.roles.clone(), users)
    }

    fn for_workloads(list: Vec<String>, read: Vec<String>, run: Vec<String>, users: Vec<String>) -> Self {
        let rights = [(Right::List, list), (Right::Read, read), (Right::Run, run)];
        let rights = rights.into_iter().filter(|(_, roles)| !roles.is_empty());
        let grant = |(right, roles): (Right, Vec<String>)| Grant {
            right: right.into(),
            roles,
        };
        Self {
            rights: rights.map(grant).collect(),
            users,
            namespaces: Vec::new(),
        }
    }
}

/// The roles that a request to a scheduler concerns.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// The scheduler does not authorize requests, so the caller needs the permission for each of these roles.
    Roles(&'a [&'a str]),
    /// A shared scheduler serves these roles. The caller needs `list` or `run` for one of them.
    Shared(&'a [&'a str]),
}

/// The denial of a request to a scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denied<'a> {
    /// The missing permission.
    pub right: Right,
    /// A role for which it is missing.
    pub role: &'a str,
    /// True if the caller may not even list the scheduler.
    pub is_hidden: bool,
}

/// Builds the message for a caller who lacks a permission, with the command that grants it.
///
/// Without a role, the command grants a per-role permission for [`ALL`].
pub fn refusal(caller: &str, right: Right, role: Option<&str>) -> String {
    let name = right.name();
    let (object, argument) = match role {
        Some(role) => (format!(" the role {role}"), format!(" {}", shell_word(role))),
        None if right.is_cluster_wide() => (String::new(), String::new()),
        None => (String::new(), format!(" {ALL}")),
    };
    format!(
        "{caller} may not {name}{object}; an administrator can run \"proffer access grant {caller} {name}{argument}\""
    )
}

/// Quotes a word of a suggested command, so that a POSIX shell passes it on unchanged.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@,+%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests;
