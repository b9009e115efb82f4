//! Messages often suggest a command to run next. This module adds the user's own `--master`, `--context` and scheduler
//! flags to such a command, so that it reaches the same cluster and scheduler.

use std::sync::OnceLock;

use clap::ArgMatches;
use clap::parser::ValueSource;
use proffer_proto::permissions::shell_word;

use crate::cluster_selection::GLOBAL_CONTEXT;

/// In a message, this text precedes a command that is meant for an administrator. Masters and agents of earlier
/// releases send this wording too.
const FOR_ADMINISTRATOR: &str = "administrator can run ";

/// The flags of this process. Environment variables need not be added to a suggestion, because the user's shell still
/// has them.
static FLAGS: OnceLock<Flags> = OnceLock::new();

#[derive(Debug)]
struct Flags {
    /// `--master` and `--context`.
    cluster: String,
    /// The first word of the command, such as `service`.
    top_command: String,
    /// `--framework` and `--control`.
    scheduler: String,
    /// Builds the tree of all commands, which is needed only if there is a suggestion to rewrite.
    command_tree: fn() -> clap::Command,
}

/// Records the flags of this process.
pub(crate) fn record_flags(matches: &ArgMatches, command_tree: fn() -> clap::Command) {
    FLAGS.get_or_init(|| Flags::of(matches, command_tree));
}

/// Adds this process's flags to one suggested command, such as `proffer tasks --all`.
pub(crate) fn command(line: &str) -> String {
    FLAGS.get().map_or_else(|| line.to_owned(), |flags| flags.command(line))
}

/// Adds this process's flags to each command that a message quotes in backticks or double quotes.
pub(crate) fn text(message: &str) -> String {
    FLAGS
        .get()
        .map_or_else(|| message.to_owned(), |flags| flags.text(message))
}

pub(crate) fn deepest_subcommand(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, sub)| deepest_subcommand(sub))
}

impl Flags {
    fn of(matches: &ArgMatches, command_tree: fn() -> clap::Command) -> Self {
        let deepest = deepest_subcommand(matches);
        let flag = |id: &str| {
            let value = deepest.try_get_raw(id).ok()??.next()?.to_str()?;
            let is_flag = deepest.value_source(id) == Some(ValueSource::CommandLine);
            is_flag.then(|| format!(" --{id} {}", shell_word(value)))
        };
        let global = GLOBAL_CONTEXT
            .get()
            .map(|name| format!(" --context {}", shell_word(name)));
        let top_command = matches.subcommand_name().unwrap_or_default();
        Self {
            cluster: flag("master").into_iter().chain(flag("context").or(global)).collect(),
            scheduler: ["framework", "control"].map(flag).into_iter().flatten().collect(),
            top_command: top_command.to_owned(),
            command_tree,
        }
    }

    fn command(&self, line: &str) -> String {
        let (head, tail) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
        let is_complete = [" --master ", " --context ", " --help"]
            .iter()
            .any(|flag| head.contains(flag));
        if is_complete || self.cluster.is_empty() && self.scheduler.is_empty() {
            return line.to_owned();
        }
        let all = (self.command_tree)();
        let mut words = head.split(' ').skip(1);
        let is_same_top_command = words.clone().next() == Some(&self.top_command);
        let mut command = &all;
        while let Some(subcommand) = words.next().and_then(|word| command.find_subcommand(word)) {
            command = subcommand;
        }
        let has_argument = |id: &str| command.get_arguments().any(|flag| flag.get_id() == id);
        if !has_argument("context") {
            return line.to_owned();
        }
        // In a command without `--control`, `--framework` selects tasks instead of a scheduler.
        let scheduler = if is_same_top_command && has_argument("control") && !head.contains(" --framework ") {
            &self.scheduler
        } else {
            ""
        };
        format!("{head}{}{scheduler}{tail}", self.cluster)
    }

    fn text(&self, message: &str) -> String {
        let (mut adapted, mut rest) = (String::new(), message);
        while let Some(start) = ["`proffer ", "\"proffer "]
            .iter()
            .filter_map(|mark| rest.find(mark))
            .min()
        {
            let (before, quoted) = rest.split_at(start + 1);
            let Some((line, after)) = quoted.split_once(&before[start..]) else {
                break;
            };
            // A command for an administrator stays unchanged, because the user's flags, such as a context name, would
            // not work for someone else.
            let is_for_administrator = before[..start].ends_with(FOR_ADMINISTRATOR);
            adapted += before;
            adapted += &if is_for_administrator {
                line.to_owned()
            } else {
                self.command(line)
            };
            adapted += &before[start..];
            rest = after;
        }
        adapted + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(line: &str) -> Flags {
        Flags::of(
            &crate::command_line::command()
                .try_get_matches_from(line.split(' '))
                .unwrap(),
            crate::command,
        )
    }

    #[test]
    fn a_suggestion_names_the_scheduler_of_each_kind_of_workload() {
        for kind in ["service", "package", "stream", "job"] {
            let line = format!("proffer {kind} ls --framework blue");
            assert_eq!(flags(&line).command(&format!("proffer {kind} ls")), line);
        }
    }

    #[test]
    fn a_framework_that_selects_tasks_is_not_added() {
        let flags = flags("proffer logs web --framework blue");
        assert_eq!(flags.command("proffer logs db"), "proffer logs db");
    }

    #[test]
    fn a_suggestion_gets_the_flags_that_its_command_takes() {
        let flags = flags("proffer service ls -m [::1]:1 --framework blue");
        for (message, adapted) in [
            (
                "see `proffer tasks --all`.",
                "see `proffer tasks --all --master '[::1]:1'`.",
            ),
            ("\"proffer login\"", "\"proffer login --master '[::1]:1'\""),
            ("`proffer run -- true`", "`proffer run --master '[::1]:1' -- true`"),
            (
                "`proffer service show web`, `proffer stream ls`",
                "`proffer service show web --master '[::1]:1' --framework blue`, `proffer stream ls --master '[::1]:1'`",
            ),
        ] {
            assert_eq!(flags.text(message), adapted);
        }
        for unchanged in [
            "`proffer dev` or `proffer context ls`",
            "an administrator can run \"proffer access renew anna\"",
            "`proffer login --help` `proffer tasks",
        ] {
            assert_eq!(flags.text(unchanged), unchanged);
        }
    }
}
