//! Multi-call dispatch: a link named `proffer-master` runs `proffer master`.

use std::ffi::OsString;
use std::path::Path;

use crate::platform::IS_LINUX;

/// The long-running programs in this build. Each reads a settings file, and can be started through a link named
/// `proffer-NAME`.
pub(crate) const PROGRAMS: &[&str] = if IS_LINUX { LINUX_PROGRAMS } else { &[] };

const LINUX_PROGRAMS: &[&str] = &[
    "master",
    "agent",
    #[cfg(feature = "services")]
    "services",
    #[cfg(feature = "streaming")]
    "streaming",
    #[cfg(feature = "jobs")]
    "jobs",
];

/// Inserts the subcommand that the executable's name implies into the arguments.
pub(crate) fn arguments(given: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments: Vec<_> = given.into_iter().collect();
    let name = arguments.first().and_then(|path| Path::new(path).file_name()?.to_str());
    let command = name.and_then(|name| name.strip_prefix("proffer-"));
    if let Some(command) = PROGRAMS.iter().copied().find(|program| Some(*program) == command) {
        arguments.splice(..1, ["proffer".into(), command.into()]);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_name_selects_the_subcommand() {
        let check = |given: &[&str], expected: &[&str]| {
            assert_eq!(arguments(given.iter().map(OsString::from)), expected);
        };
        check(&["/usr/bin/proffer-master", "--help"], &["proffer", "master", "--help"]);
        check(&["proffer-agent"], &["proffer", "agent"]);
        check(&["/usr/bin/proffer", "master"], &["/usr/bin/proffer", "master"]);
        check(&["proffer-under-test", "agents"], &["proffer-under-test", "agents"]);
        check(&[], &[]);
    }
}
