//! The program of a container of an image: the task's, the image's, or something of both. Pure.

use proffer_images::Config;
use proffer_proto::v1;

const SHELL: &str = "/bin/sh";

/// The program and its arguments, as Mesos puts them together:
///
/// | command | what runs |
/// |---|---|
/// | a `value` with `shell` | the shell of the image with it |
/// | a `value` | that program with the `arguments`, of which the first is its own name |
/// | neither, and the image has an entry point | that with the `arguments`, or else with those of the image |
/// | neither, and it has none | the program of the image with the `arguments`, or else with its own |
///
/// # Errors
/// There is no program.
pub(super) fn argv(command: &v1::CommandInfo, config: &Config) -> Result<Vec<String>, String> {
    if let Some(argv) = of_task(command) {
        return Ok(argv);
    }
    let (entry, own, arguments) = (&config.entrypoint, &config.command, &command.arguments);
    let argv: Vec<String> = match (entry.is_empty(), arguments.is_empty()) {
        (false, false) => entry.iter().chain(arguments).cloned().collect(),
        (false, true) => entry.iter().chain(own).cloned().collect(),
        (true, false) => own.iter().take(1).chain(arguments).cloned().collect(),
        (true, true) => own.clone(),
    };
    match argv.first().is_some_and(|program| !program.is_empty()) {
        true => Ok(argv),
        false => Err("has no command; give command.value".into()),
    }
}

/// What a command runs by itself; none where it leaves that to the image.
pub(crate) fn of_task(command: &v1::CommandInfo) -> Option<Vec<String>> {
    let value = command.value.clone().filter(|value| !value.is_empty())?;
    Some(match command.shell() {
        true => vec![SHELL.into(), "-c".into(), value],
        false => std::iter::once(value)
            .chain(command.arguments.iter().skip(1).cloned())
            .collect(),
    })
}

/// Whether the task gives a line for the shell.
pub(super) fn is_shell_line(command: &v1::CommandInfo) -> bool {
    command.shell() && !command.value().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_fills_in_what_the_task_leaves_open() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let run = |entrypoint: &str, own: &str, (shell, value): (bool, &str), arguments: &str| {
            let command = v1::CommandInfo {
                shell: Some(shell),
                value: (!value.is_empty()).then(|| value.to_owned()),
                arguments: words(arguments),
                ..v1::CommandInfo::default()
            };
            let config = Config {
                entrypoint: words(entrypoint),
                command: words(own),
                ..Config::default()
            };
            argv(&command, &config).map(|argv| argv.join(" "))
        };
        let none = (false, "");
        for (entrypoint, own, command, arguments, expected) in [
            ("", "/a b", none, "", "/a b"),
            ("", "/a b", none, "c d", "/a c d"),
            ("/e", "", none, "", "/e"),
            ("/e f", "b", none, "", "/e f b"),
            ("/e f", "b", none, "c", "/e f c"),
            ("/e", "b", (false, "/v"), "v c", "/v c"),
            ("/e", "b", (true, "echo a; b"), "", "/bin/sh -c echo a; b"),
            ("", "", none, "/x y", "/x y"),
        ] {
            assert_eq!(run(entrypoint, own, command, arguments).unwrap(), expected);
        }
        assert!(run("", "", none, "").unwrap_err().contains("has no command"));
    }
}
