//! Parsing of the `proffer` command line, including the settings files of the daemons.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Subcommand as _};
use proffer_settings::Origins;

use crate::cluster_selection::GLOBAL_CONTEXT;
use crate::exit::{Failure, FailureKind};
use crate::multicall::PROGRAMS;
use crate::output::{self, Format, terminal};
use crate::{Cli, Daemon, help, near_miss, suggestion};

/// Builds the full command tree.
pub(crate) fn command() -> Command {
    let programs = PROGRAMS.iter().copied();
    programs.fold(help::grouped(Cli::command()), |command, name| {
        command.mut_subcommand(name, proffer_settings::with_config)
    })
}

/// Builds only as much of the command tree as the subcommand needs. A master or an agent would otherwise keep the
/// memory of the whole tree.
fn command_for(name: Option<&str>) -> Command {
    let Some(name) = name.filter(|name| Daemon::has_subcommand(name)) else {
        return command();
    };
    let command = Command::new("proffer")
        .version(proffer_settings::version::full())
        .propagate_version(true);
    Daemon::augment_subcommands(command).mut_subcommand(name, proffer_settings::with_config)
}

/// Returns the subcommand of one of the [`PROGRAMS`], the daemons that read a settings file.
pub(crate) fn program(name: &str) -> Command {
    let command = command();
    command.find_subcommand(name).cloned().unwrap_or_default()
}

/// The parsed command line.
pub(crate) struct Parsed {
    pub(crate) cli: Cli,
    /// For a daemon, where each setting came from: a flag, a variable, the settings file or the default.
    pub(crate) origins: Origins,
    /// The `--watch` interval in seconds, and the output format.
    pub(crate) watch: Option<(u64, Format)>,
}

/// The values of `--watch` and `--output` of whichever command has them.
fn watch(matches: &ArgMatches) -> Option<(u64, Format)> {
    let deepest = suggestion::deepest_subcommand(matches);
    let seconds = deepest.try_get_one("watch").ok()??;
    Some((*seconds, *deepest.try_get_one("output").ok()??))
}

/// The value of `--context` before the subcommand.
pub(crate) fn global_context(matches: &ArgMatches) -> Option<&String> {
    matches.try_get_one("global_context").ok()?
}

/// Prints a usage error, the help or the version, and exits. `clap::Error::exit` would ignore a failed write.
fn exit(error: &clap::Error) -> ! {
    let printed = error.print();
    if !error.use_stderr()
        && let Err(failure) = output::flush(printed).map_err(Failure::from)
    {
        failure.report();
        std::process::exit(failure.kind.code().into());
    }
    std::process::exit(error.exit_code())
}

/// Lets `proffer job` take `--wait 2m` as the other groups do. Its released `--wait` had no value, and may precede the
/// name of a file or a job.
fn join_job_timeout(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let options = arguments.iter().take_while(|word| *word != "--");
    let group = options.clone().skip(1).take(3).position(|word| word == "job");
    let (Some(group), Some(at)) = (group, options.clone().position(|word| word == "--wait")) else {
        return arguments;
    };
    let is_only_name = at == group + 3 && arguments.len() == at + 2;
    let value = arguments.get(at + 1).and_then(|value| value.to_str());
    let value =
        value.filter(|value| crate::times::parse_seconds(value).is_ok() && !std::path::Path::new(value).exists());
    if let Some(value) = value.filter(|_| !is_only_name) {
        arguments[at] = format!("--wait={value}").into();
        arguments.remove(at + 1);
    }
    arguments
}

/// Parses the process's arguments, and exits on a usage error.
pub(crate) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Parsed {
    let arguments: Vec<OsString> = join_job_timeout(arguments.into_iter().collect());
    let mut origins = Origins::default();
    let name = arguments.get(1).and_then(|name| name.to_str());
    // The help is not wrapped for a pipe.
    let mut command = command_for(name).term_width(terminal::width().unwrap_or(0));
    if let Some(name) = name.filter(|name| PROGRAMS.contains(name)) {
        let program = command.find_subcommand(name).cloned().unwrap_or_default();
        match proffer_settings::with_file(program, &arguments[1..]) {
            Ok((program, found)) => {
                command = command.mut_subcommand(name, |_| program);
                origins = found;
            }
            Err(error) => {
                eprintln!("error: {error}");
                std::process::exit(FailureKind::Usage.code().into());
            }
        }
    }
    let parsed = command.try_get_matches_from_mut(&arguments).and_then(|matches| {
        if let Some(context) = global_context(&matches) {
            // The daemons read their settings file only if the subcommand is the first argument, so `--context` must
            // not precede it.
            if let Some(program) = matches.subcommand_name().filter(|name| PROGRAMS.contains(name)) {
                let text = format!("`proffer {program}` does not use contexts");
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, text));
            }
            GLOBAL_CONTEXT.get_or_init(|| context.clone());
        }
        if let Some((name, settings)) = matches.subcommand().filter(|(name, _)| PROGRAMS.contains(name))
            && let Some(program) = command.find_subcommand(name)
        {
            origins.record(program, settings);
        }
        let format = suggestion::deepest_subcommand(&matches).try_get_raw("output");
        if format
            .ok()
            .flatten()
            .is_some_and(|mut words| words.any(|word| word == Format::WIDE))
        {
            terminal::set_wide();
        }
        suggestion::record_flags(&matches, self::command);
        Ok((Cli::from_arg_matches(&matches)?, watch(&matches)))
    });
    let (cli, watch) = parsed.unwrap_or_else(|error| {
        let is_unknown = matches!(
            error.kind(),
            ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument | ErrorKind::ArgumentConflict
        );
        match is_unknown
            .then(|| near_miss::describe(&self::command(), &arguments))
            .flatten()
        {
            Some(text) => exit(&clap::Error::raw(error.kind(), output::printable(&text))),
            None => exit(&error.format(&mut command)),
        }
    });
    Parsed { cli, origins, watch }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_has_the_same_command_without_the_others() {
        for name in ["master", "agent"] {
            for flag in ["--help", "--version", "--nonsense"] {
                let said = |command: Command| {
                    command
                        .try_get_matches_from(["proffer", name, flag])
                        .unwrap_err()
                        .to_string()
                };
                assert_eq!(said(command_for(Some(name))), said(command()));
            }
        }
    }
}
