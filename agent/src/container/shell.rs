//! The command line of a `CommandInfo`, and the choice of shell.

use std::path::Path;

use proffer_proto::v1;

use crate::container::images;
use crate::spec::ContainerSpec;

const SHELL: &str = "/bin/sh";
/// The shell for an environment with variable names that are not shell identifiers. Bash passes such variables on to
/// programs; dash and other shells drop them.
const BASH: &str = "/bin/bash";

/// Builds `argv` for an exec in a container. With an image, the image's shell is used.
pub(crate) fn argv_in(container: &ContainerSpec, command: &v1::CommandInfo) -> Result<Vec<String>, String> {
    match container.image {
        Some(_) => Ok(images::argv_of_task(command).unwrap_or_else(|| command.arguments.clone())),
        None => argv(command, &container.environment),
    }
}

/// Builds `argv`: a shell command, or the program `value` with `arguments`, the first of which is its own name.
///
/// # Errors
/// Fails if the command itself sets a variable whose name is not a shell identifier, and the host has no bash to pass
/// it on. If such a variable comes from anywhere but the command, it is dropped silently.
pub(crate) fn argv(command: &v1::CommandInfo, environment: &[(String, String)]) -> Result<Vec<String>, String> {
    let value = command.value().to_owned();
    if command.shell() {
        if environment.iter().all(|(name, _)| is_shell_name(name)) {
            return Ok(vec![SHELL.into(), "-c".into(), value]);
        }
        let variables = command.environment.iter().flat_map(|list| &list.variables);
        let mut names = variables.map(|variable| variable.name.as_str());
        let non_shell_name = names.find(|name| !is_shell_name(name));
        return bash_argv(non_shell_name, value, Path::new(SHELL), Path::new(BASH));
    }
    if value.is_empty() {
        return Ok(command.arguments.clone());
    }
    Ok(std::iter::once(value)
        .chain(command.arguments.iter().skip(1).cloned())
        .collect())
}

/// Builds `argv` to run the command line `value` with bash. `non_shell_name` is the name of a variable that the command
/// sets and only bash passes on. If `/bin/sh` is not bash, the option `xpg_echo` makes `echo` behave as in dash.
fn bash_argv(non_shell_name: Option<&str>, value: String, shell: &Path, bash: &Path) -> Result<Vec<String>, String> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let has_bash = bash.exists();
    if let (Some(name), false) = (non_shell_name, has_bash) {
        return Err(format!(
            "command.environment: the variable `{}` would be dropped by {}, and this host has no {}; use only letters, \
             digits and `_` in the name. Alternatively, set `shell` to false (`argv` of a service)",
            name.escape_debug(),
            shell.display(),
            bash.display()
        ));
    }
    if !has_bash || shell.canonicalize().is_ok_and(|path| path.ends_with("bash")) {
        return Ok(vec![text(shell), "-c".into(), value]);
    }
    let arguments = ["-O", "xpg_echo", "-c"].map(String::from);
    Ok(std::iter::once(text(bash)).chain(arguments).chain([value]).collect())
}

/// Returns true for a valid shell identifier (POSIX.1-2017, XBD 3.235).
fn is_shell_name(name: &str) -> bool {
    let is_letter = |byte: u8| byte == b'_' || byte.is_ascii_alphabetic();
    name.bytes().next().is_some_and(is_letter) && name.bytes().all(|byte| is_letter(byte) || byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(shell: bool, value: &str, arguments: &[&str]) -> v1::CommandInfo {
        v1::CommandInfo {
            shell: Some(shell),
            value: Some(value.into()),
            arguments: arguments.iter().map(|argument| (*argument).to_owned()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_command_runs_in_a_shell_or_directly() {
        let argv = |command| argv(&command, &[("PORT0".into(), "1".into())]).unwrap();
        assert_eq!(argv(command(true, "echo a", &[])), ["/bin/sh", "-c", "echo a"]);
        assert_eq!(argv(command(false, "/bin/echo", &["echo", "a"])), ["/bin/echo", "a"]);
        assert_eq!(argv(command(false, "", &["echo", "a"])), ["echo", "a"]);
    }

    #[test]
    fn variable_names_that_are_not_shell_identifiers_need_bash() {
        for (name, is_valid) in [
            ("A_1", true),
            ("_", true),
            ("A-B", false),
            ("a.b", false),
            ("1A", false),
            ("", false),
        ] {
            assert_eq!(is_shell_name(name), is_valid, "{name:?}");
        }
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        std::fs::write(path("dash"), "").unwrap();
        std::os::unix::fs::symlink("dash", path("sh")).unwrap();
        let argv = |non_shell_name| bash_argv(non_shell_name, "x".into(), &path("sh"), &path("bash"));
        let refused = argv(Some("a.b")).unwrap_err();
        assert!(refused.contains("`a.b` would be dropped by"), "{refused}");
        assert!(argv(None).unwrap()[0].ends_with("/sh"), "it is not the command's");
        std::fs::write(path("bash"), "").unwrap();
        let argv = argv(Some("a.b")).unwrap();
        assert!(
            argv[0].ends_with("/bash") && argv[1..] == ["-O", "xpg_echo", "-c", "x"],
            "{argv:?}"
        );
        std::fs::remove_file(path("sh")).unwrap();
        std::os::unix::fs::symlink("bash", path("sh")).unwrap();
        let argv = bash_argv(Some("a.b"), "x".into(), &path("sh"), &path("bash")).unwrap();
        assert!(argv[0].ends_with("/sh") && argv[1..] == ["-c", "x"], "{argv:?}");
    }
}
