//! The command line of a container with an image, merged from the task's command and the image's entry point. Does no
//! I/O.

use proffer_images::Config;
use proffer_proto::v1;

const SHELL: &str = "/bin/sh";

/// Builds `argv` from the task's `CommandInfo` and the image, by the rules of Mesos:
///
/// | command | result |
/// |---|---|
/// | a `value` with `shell` | the image's shell, running `value` |
/// | a `value` | that program with `arguments`, the first of which is its own name |
/// | no `value`; the image has an entry point | the entry point with `arguments`, or else with the image's `Cmd` |
/// | no `value`; no entry point | the image's `Cmd`, whose arguments `arguments` replaces if set |
///
/// # Errors
/// Fails if neither the task nor the image names a program.
pub(super) fn argv(command: &v1::CommandInfo, config: &Config) -> Result<Vec<String>, String> {
    if let Some(argv) = task_argv(command) {
        return Ok(argv);
    }
    let (entrypoint, image_command, arguments) = (&config.entrypoint, &config.command, &command.arguments);
    let argv: Vec<String> = match (entrypoint.is_empty(), arguments.is_empty()) {
        (false, false) => entrypoint.iter().chain(arguments).cloned().collect(),
        (false, true) => entrypoint.iter().chain(image_command).cloned().collect(),
        (true, false) => image_command.iter().take(1).chain(arguments).cloned().collect(),
        (true, true) => image_command.clone(),
    };
    match argv.first().is_some_and(|program| !program.is_empty()) {
        true => Ok(argv),
        false => Err("neither the image nor the task has a command; set command.value".into()),
    }
}

/// Returns the task's own `argv`, or `None` if the image supplies the program.
pub(crate) fn task_argv(command: &v1::CommandInfo) -> Option<Vec<String>> {
    let value = command.value.clone().filter(|value| !value.is_empty())?;
    Some(match command.shell() {
        true => vec![SHELL.into(), "-c".into(), value],
        false => std::iter::once(value)
            .chain(command.arguments.iter().skip(1).cloned())
            .collect(),
    })
}

/// Returns true if the task's command is a shell command line.
pub(super) fn is_shell_line(command: &v1::CommandInfo) -> bool {
    command.shell() && !command.value().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_command_is_merged_with_the_image_defaults() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let run = |entrypoint: &str, image_command: &str, (shell, value): (bool, &str), arguments: &str| {
            let command = v1::CommandInfo {
                shell: Some(shell),
                value: (!value.is_empty()).then(|| value.to_owned()),
                arguments: words(arguments),
                ..v1::CommandInfo::default()
            };
            let config = Config {
                entrypoint: words(entrypoint),
                command: words(image_command),
                ..Config::default()
            };
            argv(&command, &config).map(|argv| argv.join(" "))
        };
        let none = (false, "");
        for (entrypoint, image_command, command, arguments, expected) in [
            ("", "/a b", none, "", "/a b"),
            ("", "/a b", none, "c d", "/a c d"),
            ("/e", "", none, "", "/e"),
            ("/e f", "b", none, "", "/e f b"),
            ("/e f", "b", none, "c", "/e f c"),
            ("/e", "b", (false, "/v"), "v c", "/v c"),
            ("/e", "b", (true, "echo a; b"), "", "/bin/sh -c echo a; b"),
            ("", "", none, "/x y", "/x y"),
        ] {
            assert_eq!(run(entrypoint, image_command, command, arguments).unwrap(), expected);
        }
        assert!(
            run("", "", none, "")
                .unwrap_err()
                .contains("neither the image nor the task has a command")
        );
    }
}
