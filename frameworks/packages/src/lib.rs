//! Packages: typed options and templates that render to specifications of services.
//!
//! The crate does not talk to a cluster. `proffer package` submits the specifications to the services scheduler.
//!
//! | module | contents |
//! |---|---|
//! | `package` | `package.yaml`, package directories and the built-in packages |
//! | `options` | the types of options and parameters |
//! | `values` | the values that result from `--set` |
//! | `overrides` | the settings that all packages accept |
//! | `template` | the template language |
//! | `render` | specifications, connection instructions and steps from templates |
//! | [`steps`] | the steps of an action |
//! | [`backup`] | the manifest of a backup, and the choice among backups |
//! | [`isolation`] | rendering in a child process with limits on CPU time and memory |
//! | [`privileges`] | the users, secrets, host paths and other privileges that services use |
//! | [`installation`] | the record that an installed package keeps in its services |

pub mod backup;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod installation;
pub mod isolation;
mod options;
mod overrides;
mod package;
pub mod privileges;
mod render;
pub mod steps;
mod template;
#[cfg(test)]
mod tests;
mod values;

use proffer_proto::rejection::shorten;

pub use options::{OptionSpec, OptionType, Overrides, Values};
pub use overrides::OVERRIDE_FORMS;
pub use package::{Action, Files, PACKAGE_BYTES_MAX, Package};
pub use render::{ActionInputs, ConnectInputs, Connection, InstanceState, Revealed, Services};

/// A package or an option that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read {path}: {cause}")]
    Read { path: String, cause: std::io::Error },
    /// A file of the package is invalid, or rejects the options.
    #[error("{file}: {problem}")]
    File { file: String, problem: String },
    #[error("option `{name}` {problem}")]
    Option { name: String, problem: String },
    #[error("parameter `{name}` {problem}")]
    Parameter { name: String, problem: String },
    #[error("the name `{0}` is invalid; accepted: 1 to 63 of `a-z`, `0-9` and `-`, with no `-` at either end")]
    Name(String),
}

impl Error {
    fn file(file: &str, problem: impl ToString) -> Self {
        Self::File {
            file: shorten(file.to_owned()),
            problem: truncate(problem.to_string()),
        }
    }

    fn option(name: &str, problem: impl Into<String>) -> Self {
        Self::Option {
            name: shorten(name.to_owned()),
            problem: truncate(problem.into()),
        }
    }
}

/// Limits a message, which may quote a package's text. It has room for a list of problems.
fn truncate(mut message: String) -> String {
    const BYTES_MAX: usize = 16 << 10;
    if message.len() > BYTES_MAX {
        message.truncate(message.floor_char_boundary(BYTES_MAX));
        message.push_str("...");
    }
    message
}

/// Returns a hint with the most similar of `known`, or an empty string if none is similar.
pub fn suggestion<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    // A comparison takes quadratic time.
    let scored = known
        .into_iter()
        .filter(|other| name.len().max(other.len()) <= 64)
        .map(|other| (strsim::jaro_winkler(name, other), other));
    let best = scored.max_by(|(one, _), (other, _)| one.total_cmp(other));
    let similar = best.filter(|(similarity, _)| *similarity > 0.8);
    similar
        .map(|(_, other)| format!(" (did you mean `{other}`?)"))
        .unwrap_or_default()
}

/// Checks the name of a package or an installation, which must be valid as the id of a service.
fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) && name.trim_matches('-') == name;
    is_valid.then_some(()).ok_or_else(|| Error::Name(name.to_owned()))
}
