//! `proffer config`: checks settings files and shows effective settings.

use std::any::TypeId;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches};
use proffer_settings::Effective;
use serde::Serialize;
use serde_json::{Number, Value};

use crate::command_line;
use crate::commands::OutputArgs;
use crate::exit::{Failure, FailureKind};
use crate::multicall::PROGRAMS;
use crate::output::{self, Formatted, columns};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a settings file without starting or changing anything.
    Check {
        /// Settings file to validate.
        file: PathBuf,
        /// Program that the file is for; by default it is detected from the settings in the file.
        #[arg(long = "for", value_name = "PROGRAM", value_parser = PROGRAMS.to_vec())]
        program: Option<String>,
    },
    /// Show a program's effective settings and the source of each.
    Show {
        #[command(flatten)]
        output: OutputArgs,
        /// Program whose settings to show.
        #[arg(value_parser = PROGRAMS.to_vec())]
        program: String,
        /// Flags that the program would be started with, such as `--config FILE`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
}

pub(crate) fn run(command: ConfigCommand) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check { file, program } => check(&file, program),
        ConfigCommand::Show { output, program, flags } => show(&output, &program, flags),
    }
}

fn check(file: &Path, program: Option<String>) -> Result<(), Failure> {
    let program = match program {
        Some(program) => program,
        None => detect_program(file)?.to_owned(),
    };
    let settings = proffer_settings::check(&command_line::program(&program), file).map_err(failure)?;
    let text = format!(
        "{}: {} settings for {program}, all valid\n",
        file.display(),
        settings.len()
    );
    Ok(output::text(&text)?)
}

/// Returns the program that recognizes the most settings in the file. The file name breaks a tie.
fn detect_program(file: &Path) -> Result<&'static str, Failure> {
    let count = |name: &&'static str| {
        (
            proffer_settings::count_known_settings(&command_line::program(name), file),
            *name,
        )
    };
    let counts: Vec<_> = PROGRAMS.iter().map(count).collect();
    let max_count = counts.iter().map(|(count, _)| *count).max();
    let best = counts
        .iter()
        .filter(|(count, _)| Some(*count) == max_count)
        .map(|(_, name)| *name);
    let best: Vec<&str> = best.collect();
    let file_name = file.file_name().unwrap_or_default().to_string_lossy();
    let by_file_name = best.iter().find(|name| file_name.contains(**name));
    match (&best[..], by_file_name) {
        ([only], _) => Ok(only),
        (_, Some(by_file_name)) => Ok(by_file_name),
        _ if !file.exists() => Ok(PROGRAMS[0]),
        (ambiguous, None) => {
            let text = format!(
                "{} could be for {}; choose one with --for PROGRAM",
                file.display(),
                ambiguous.join(" or ")
            );
            Err(Failure::usage(text))
        }
    }
}

fn failure(error: proffer_settings::Error) -> Failure {
    let kind = match &error.unreadable {
        None => FailureKind::Rejected,
        Some(cause) if cause.kind() == ErrorKind::NotFound => FailureKind::NotFound,
        Some(_) => FailureKind::Failed,
    };
    Failure::new(kind, error)
}

#[derive(Debug, Serialize)]
struct SettingRow {
    setting: String,
    value: Formatted<Value>,
    from: String,
}

/// Converts a setting's value to the JSON type of its flag. Durations and sizes with a unit stay strings.
fn typed(flag: &Arg, matches: &ArgMatches, setting: &Effective) -> Value {
    let id = flag.get_id().as_str();
    if let Ok(Some(switch)) = matches.try_get_one::<bool>(id) {
        return (*switch).into();
    }
    let numbers = [
        TypeId::of::<u8>(),
        TypeId::of::<u16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
        TypeId::of::<i32>(),
        TypeId::of::<i64>(),
        TypeId::of::<f64>(),
    ];
    let is_number = numbers
        .iter()
        .any(|number| flag.get_value_parser().type_id() == *number);
    let to_json = |text: &str| match text.parse::<Number>() {
        Ok(number) if is_number => Value::Number(number),
        _ => text.into(),
    };
    match flag.get_action() {
        // `setting.value` hides a secret, and `matches` do not.
        ArgAction::Append if !flag.is_hide_env_values_set() => {
            let values = matches.get_raw(id).into_iter().flatten();
            values.map(|value| to_json(&value.to_string_lossy())).collect()
        }
        _ if setting.value.is_empty() => Value::Null,
        _ => to_json(&setting.value),
    }
}

columns!(row: SettingRow {
    "SETTING" => row.setting,
    "VALUE" => row.value,
    "FROM" => row.from,
});

fn show(output: &OutputArgs, program: &str, flags: Vec<OsString>) -> Result<(), Failure> {
    let arguments: Vec<OsString> = std::iter::once(program.into()).chain(flags).collect();
    let (command, mut origins) =
        proffer_settings::with_file(command_line::program(program), &arguments).map_err(failure)?;
    // A setting that is missing is shown as empty.
    let mut command = command.mut_args(|flag| flag.required(false));
    let matches = command.try_get_matches_from_mut(arguments);
    let matches = matches.unwrap_or_else(|error| error.exit());
    origins.record(&command, &matches);
    let row = |setting: &Effective| {
        let flag = proffer_settings::settings(&command).find(|flag| flag.get_long() == Some(&setting.name))?;
        Some(SettingRow {
            setting: setting.name.clone(),
            value: Formatted::new(typed(flag, &matches, setting), &setting.value),
            from: setting.from.clone(),
        })
    };
    let rows: Vec<SettingRow> = origins.settings().iter().filter_map(row).collect();
    Ok(output::print(output.output, &rows)?)
}
