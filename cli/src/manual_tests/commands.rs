//! The page of all commands and their flags.

use clap::{Arg, Command};

use super::{assert_is_current, header, row};

/// The flags that the introduction covers.
const COMMON: [&str; 8] = [
    "help",
    "version",
    "master",
    "context",
    "timeout",
    "watch",
    "framework",
    "control",
];

const INTRODUCTION: &str = "# Commands and flags

This page lists every command of `proffer` with its arguments. `--help` prints them for one command:

```sh
proffer service run --help
```

[The `proffer` command](commands.md) explains the options that most commands share: `--master`, `--context`, `--timeout`, \
`--watch`, `--framework`, `--control` and `-o`. The flags of masters, agents and schedulers are their [settings](settings.md).
";

fn spelling(argument: &Arg) -> String {
    let name = argument
        .get_value_names()
        .and_then(<[_]>::first)
        .map(ToString::to_string);
    let value = name.unwrap_or_else(|| argument.get_id().as_str().to_uppercase());
    let is_optional = argument.get_num_args().is_some_and(|count| count.min_values() == 0);
    match argument.get_long() {
        None if argument.is_required_set() => value,
        None => format!("[{value}]"),
        Some(long) if !argument.get_action().takes_values() => format!("--{long}"),
        Some(long) if is_optional => format!("--{long}[={value}]"),
        Some(long) => format!("--{long} {value}"),
    }
}

fn describe(path: &str, command: &Command, page: &mut String) {
    let is_own = |argument: &&Arg| {
        let is_common = argument
            .get_long()
            .is_some_and(|long| COMMON.contains(&long) && (long != "watch" || argument.get_action().takes_values()))
            || argument.get_short() == Some('o');
        !argument.is_hide_set() && (!is_common || argument.is_required_set())
    };
    let level = if path.contains(' ') { "###" } else { "##" };
    *page += &format!(
        "\n{level} proffer {path}\n{}.\n",
        command.get_about().unwrap_or_default()
    );
    if crate::multicall::PROGRAMS.contains(&path) {
        return;
    }
    let arguments = Vec::from_iter(command.get_arguments().filter(is_own));
    if !arguments.is_empty() {
        *page += &header(&["argument", "meaning", "default"]);
    }
    for argument in arguments {
        let default = argument
            .get_default_values()
            .first()
            .filter(|_| argument.get_action().takes_values());
        let default = default
            .map(|value| format!("`{}`", value.display()))
            .unwrap_or_default();
        let help = argument.get_help().unwrap_or_default().to_string();
        *page += &row(&[&format!("`{}`", spelling(argument)), &help, &default]);
    }
    for below in visible(command) {
        describe(&format!("{path} {}", below.get_name()), below, page);
    }
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|below| !below.is_hide_set() && below.get_name() != "help")
}

#[test]
fn the_page_of_commands_is_current() {
    let (tree, mut page) = (crate::command(), INTRODUCTION.to_owned());
    let mut commands = Vec::from_iter(visible(&tree));
    commands.sort_by_key(|command| command.get_name());
    commands
        .into_iter()
        .for_each(|command| describe(command.get_name(), command, &mut page));
    assert_is_current("reference/command-line.md", &page);
}
