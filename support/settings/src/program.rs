//! Parsing of a program's command line together with its settings file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Parser};

use crate::file_format::{self, Entry};
use crate::flags::{self, CONFIG};

/// One error in a settings file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The line number, from 1, if known.
    pub line: Option<usize>,
    pub text: String,
}

/// A settings file is unreadable or invalid.
#[derive(Debug)]
pub struct Error {
    pub path: PathBuf,
    /// The I/O error, if the file cannot be read.
    pub unreadable: Option<std::io::Error>,
    /// The errors in the file, in line order.
    pub problems: Vec<Problem>,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        if let Some(error) = &self.unreadable {
            return write!(f, "cannot read {path}: {error}");
        }
        for (index, problem) in self.problems.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            match problem.line {
                Some(line) => write!(f, "{separator}{path}, line {line}: {}", problem.text)?,
                None => write!(f, "{separator}{path}: {}", problem.text)?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

/// The effective value of a setting, and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effective {
    /// The flag's name, without leading dashes.
    pub name: String,
    /// The value as it was written; empty if unset, and redacted for a secret.
    pub value: String,
    /// The source: `flag`, the name of a variable, a file and line, or `default`.
    pub from: String,
}

/// The effective settings of a program, and where each value came from: a flag, a variable, the file or a default.
#[derive(Debug, Clone, Default)]
pub struct Origins {
    path: PathBuf,
    lines: BTreeMap<String, usize>,
    settings: Vec<Effective>,
}

impl Origins {
    /// Returns the location of a setting as `FILE, line N`, if its effective value comes from the settings file.
    pub fn place(&self, flag: &str) -> Option<String> {
        let line = self.lines.get(flag)?;
        Some(format!("{}, line {line}", self.path.display()))
    }

    /// Returns all effective settings, after [`Self::record`].
    pub fn settings(&self) -> &[Effective] {
        &self.settings
    }

    /// Records the effective settings of a parsed command.
    pub fn record(&mut self, command: &Command, matches: &ArgMatches) {
        let effective = |flag: &Arg| {
            let name = flag.get_long()?.to_owned();
            let id = flag.get_id().as_str();
            let values = matches.get_raw(id).into_iter().flatten();
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            let from = match matches.value_source(id) {
                Some(ValueSource::CommandLine) => "flag".to_owned(),
                Some(ValueSource::EnvVariable) => flag.get_env()?.to_string_lossy().into_owned(),
                _ => self.place(&name).unwrap_or_else(|| "default".to_owned()),
            };
            let is_secret = flag.is_hide_env_values_set() && !values.is_empty();
            Some(Effective {
                name,
                value: if is_secret {
                    "(secret)".to_owned()
                } else {
                    values.join(",")
                },
                from,
            })
        };
        self.settings = flags::settings(command).filter_map(effective).collect();
    }
}

/// Adds the flag `--config` to the command of a program, and makes renamed flags accept their former environment variables.
pub fn with_config(command: Command) -> Command {
    let program = command.get_name().trim_start_matches("proffer-").to_uppercase();
    // Clap needs `'static` names.
    let variable: &'static str = format!("PROFFER_{program}_CONFIG").leak();
    let config = Arg::new(CONFIG)
        .long(CONFIG)
        .env(variable)
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .display_order(0)
        .help("Settings file in TOML, with the names of these flags as keys");
    command
        .mut_args(flags::accept_former_variable)
        .mut_args(|flag| flags::accept_regular_variable(flag, &program))
        .arg(config)
}

/// Parses the command line of a standalone program, and exits on an error.
pub fn parse<P: Parser>() -> (P, Origins) {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let (mut command, mut origins) = with_file(with_config(P::command()), &arguments).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        // The same exit code as clap's.
        std::process::exit(2)
    });
    let matches = command.try_get_matches_from_mut(arguments);
    let matches = matches.unwrap_or_else(|error| error.exit());
    origins.record(&command, &matches);
    let program = P::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit());
    (program, origins)
}

/// Loads the file that `--config` or its variable names, and makes its values the command's defaults. The first
/// argument is the program's name.
pub fn with_file(command: Command, arguments: &[OsString]) -> Result<(Command, Origins), Error> {
    let lenient = command.clone().mut_args(|flag| flag.required(false));
    // Errors in the arguments are reported by the caller's final parse.
    let Ok(matches) = lenient.try_get_matches_from(arguments) else {
        return Ok((command, Origins::default()));
    };
    let Some(path) = matches.get_one::<PathBuf>(CONFIG) else {
        return Ok((command, Origins::default()));
    };
    let mut origins = Origins {
        path: path.clone(),
        ..Origins::default()
    };
    let mut defaults = BTreeMap::new();
    for setting in check(&command, path)? {
        let is_overridden = matches!(
            matches.value_source(&setting.id),
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        );
        if !is_overridden {
            origins.lines.insert(setting.name, setting.line);
        }
        defaults.insert(setting.id, setting.values);
    }
    let command = command.mut_args(|flag| match defaults.remove(flag.get_id().as_str()) {
        // Clap needs `'static` values.
        Some(values) => flag
            .required(false)
            .default_values(values.into_iter().map(|value| &*value.leak())),
        None => flag,
    });
    Ok((command, origins))
}

/// A validated setting from a file.
#[derive(Debug)]
pub struct Setting {
    /// The flag's name, without leading dashes.
    pub name: String,
    pub line: usize,
    id: String,
    values: Vec<String>,
}

/// Reads a settings file and validates every value.
///
/// # Errors
/// The I/O error, or all errors in the file.
pub fn check(command: &Command, path: &Path) -> Result<Vec<Setting>, Error> {
    let error = |unreadable, problems| Error {
        path: path.to_owned(),
        unreadable,
        problems,
    };
    let bytes = std::fs::read(path).map_err(|source| error(Some(source), Vec::new()))?;
    let entries = file_format::read(&bytes).map_err(|(line, text)| error(None, vec![Problem { line, text }]))?;
    let (mut settings, mut problems) = (Vec::<Setting>::new(), Vec::new());
    for entry in entries {
        let line = entry.line;
        match setting(command, entry, &settings) {
            Ok(setting) => settings.push(setting),
            Err(text) => problems.push(Problem { line: Some(line), text }),
        }
    }
    match problems.is_empty() {
        true => Ok(settings),
        false => Err(error(None, problems)),
    }
}

/// Counts the names in a file that are settings of the program; 0 if the file is unreadable.
pub fn count_known_settings(command: &Command, path: &Path) -> usize {
    let entries = std::fs::read(path)
        .ok()
        .and_then(|bytes| file_format::read(&bytes).ok());
    let entries = entries.unwrap_or_default();
    entries
        .iter()
        .filter(|entry| flags::find(command, &entry.name).is_some())
        .count()
}

fn setting(command: &Command, entry: Entry, earlier: &[Setting]) -> Result<Setting, String> {
    let Entry { name, line, value } = entry;
    let Some(flag) = flags::find(command, &name) else {
        return Err(match flags::nearest(command, &name) {
            Some(nearest) => format!("`{name}` is not a setting; did you mean `{nearest}`?"),
            None => format!("`{name}` is not a setting; --help lists them"),
        });
    };
    let long = flag.get_long().unwrap_or_default();
    if let Some(duplicate) = earlier.iter().find(|setting| setting.name == long) {
        return Err(format!("`{long}` is already set in line {}", duplicate.line));
    }
    let conflicts = command.get_arg_conflicts_with(flag);
    let is_conflict = |setting: &&Setting| conflicts.iter().any(|other| other.get_id() == setting.id.as_str());
    if let Some(other) = earlier.iter().find(is_conflict) {
        return Err(format!("`{long}` and `{}` cannot both be set", other.name));
    }
    let values = flags::values(command, flag, value).map_err(|problem| format!("{long}: {problem}"))?;
    flags::check(flag, &values).map_err(|problem| format!("{long} is {:?}: {problem}", values.join(",")))?;
    Ok(Setting {
        name: long.to_owned(),
        line,
        id: flag.get_id().to_string(),
        values,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::FromArgMatches as _;
    use clap::builder::BoolishValueParser;

    use super::*;

    #[derive(Debug, PartialEq, Parser)]
    #[command(name = "proffer-test")]
    struct Args {
        #[arg(
            long,
            env = "PROFFER_TEST_MASTER",
            value_delimiter = ',',
            required = true,
            value_name = "HOST:PORT,..."
        )]
        master: Vec<String>,
        #[arg(
            long,
            env = "PROFFER_TEST_RESOURCES",
            default_value = "",
            value_name = "NAME:VALUE;..."
        )]
        resources: String,
        #[arg(long, visible_alias = "patience", default_value = "5s", value_parser = crate::duration)]
        kill_grace: Duration,
        #[arg(long, alias = "capacity", env = "PROFFER_TEST_SIZE", value_parser = crate::bytes)]
        size: Option<u64>,
        #[arg(long, value_parser = BoolishValueParser::new())]
        root: bool,
        #[arg(long = "service", value_name = "FILE")]
        services: Vec<PathBuf>,
        #[arg(long, conflicts_with = "size")]
        join: Option<String>,
        #[arg(long, value_parser = ["text", "json"], default_value = "text")]
        log_format: String,
    }

    fn with(text: &str, flags: &[&str]) -> Result<(Args, Origins), String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("test.toml");
        std::fs::write(&path, text).unwrap();
        let arguments = ["test", "--config", path.to_str().unwrap()]
            .into_iter()
            .chain(flags.iter().copied());
        let arguments: Vec<OsString> = arguments.map(OsString::from).collect();
        let command = with_config(<Args as clap::CommandFactory>::command());
        let path = format!("{}, ", path.display());
        let (command, origins) =
            with_file(command, &arguments).map_err(|error| error.to_string().replace(&path, ""))?;
        let matches = command
            .try_get_matches_from(arguments)
            .map_err(|error| error.to_string())?;
        Ok((Args::from_arg_matches(&matches).unwrap(), origins))
    }

    fn read(text: &str) -> Args {
        with(text, &[]).unwrap().0
    }

    #[test]
    fn a_flag_comes_before_the_file_and_the_file_before_the_default() {
        let text = "master = 'a:1'\nkill_grace = '1min'\nsize = 5";
        let (args, origins) = with(text, &["--size", "1KiB"]).unwrap();
        assert_eq!((args.kill_grace, args.size), (Duration::from_secs(60), Some(1024)));
        assert_eq!(
            (args.master, args.log_format),
            (vec!["a:1".to_owned()], "text".to_owned())
        );
        assert!(origins.place("kill-grace").unwrap().ends_with("test.toml, line 2"));
        assert_eq!((origins.place("size"), origins.place("root")), (None, None));
        assert!(with("", &[]).unwrap_err().contains("--master"));
    }

    #[test]
    fn a_renamed_flag_keeps_its_former_names() {
        assert_eq!(with("master = a:1", &["--capacity=7"]).unwrap().0.size, Some(7));
        for key in ["capacity", "PROFFER_TEST_CAPACITY"] {
            assert_eq!(read(&format!("master = a:1\n{key} = 7")).size, Some(7), "{key}");
        }
        // Cargo sets `CARGO_MANIFEST_DIR` for tests.
        let flag = Arg::new("root").long("root").alias("dir").env("CARGO_MANIFEST_ROOT");
        let mut command = with_config(Command::new("test").arg(flag));
        assert!(!command.render_long_help().to_string().contains("--dir"));
        let value = command.get_matches_from(["test"]).get_one::<String>("root").cloned();
        assert_eq!(value, Some(std::env::var("CARGO_MANIFEST_DIR").unwrap()));
    }

    #[test]
    fn lists_may_be_texts_arrays_and_tables() {
        for master in ["'a:1,b:2'", "['a:1', 'b:2']", "['a:1,b:2']", "{ a = 1, b = 2 }"] {
            assert_eq!(read(&format!("master = {master}")).master, ["a:1", "b:2"], "{master}");
        }
        let expected = "cpus:4;disk(db):10240;ports:[31000-31999]";
        for resources in [
            "resources = cpus:4;disk(db):10240;ports:[31000-31999]",
            "resources = ['cpus:4', 'disk(db):10240', 'ports:[31000-31999]']",
            "resources = { cpus = 4, 'disk(db)' = 10240, ports = ['31000-31999'] }",
            "[resources]\ncpus = 4\n'disk(db)' = 10_240\nports = '[31000-31999]'",
        ] {
            assert_eq!(
                read(&format!("master = 'a:1'\n{resources}")).resources,
                expected,
                "{resources}"
            );
        }
        let services = read("master = 'a:1'\nservice = ['a,b.yaml', 'c.yaml']").services;
        assert_eq!(services, [Path::new("a,b.yaml"), Path::new("c.yaml")]);
    }

    #[test]
    fn names_and_switches_are_read_as_people_write_them() {
        let args = read("PROFFER_TEST_MASTER=a:1\r\nKill_Grace=7\r\n--root=Yes\r\nlogFormat=json\r\n");
        assert_eq!(
            (args.kill_grace, args.root, args.log_format.as_str()),
            (Duration::from_secs(7), true, "json")
        );
        assert_eq!(
            read("master=a:1\npatience=1m\nroot=off").kill_grace,
            Duration::from_secs(60)
        );
    }

    #[test]
    fn all_that_is_wrong_is_named_with_its_line() {
        let text = "mastr = 'a:1'\nkill-grace = 'soon'\nzzz = 1\nsize = 1G\nsize = 2\nkill_grace = 1\nlog-format = 'xml'\nroot = [true]\njoin = 'x'\n\
                    [resources]\ncpus = 4\nsize = 3";
        let expected = "line 1: `mastr` is not a setting; did you mean `master`?\n\
            line 2: kill-grace is \"soon\": expected a duration such as 500ms, 15s, 10min, 2h or 7d; a plain number means seconds\n\
            line 3: `zzz` is not a setting; --help lists them\n\
            line 7: log-format is \"xml\": expected one of text, json\n\
            line 8: root: expected one value, not an array\n\
            line 9: `join` and `size` cannot both be set\n\
            line 10: resources: `size` is a top-level setting but is inside [resources]; move it above the section header";
        let refused = with(text, &[]).unwrap_err();
        assert_eq!(refused, expected, "{refused}");
        let duplicate = with("kill-grace = '1s'\nkill_grace = '2s'", &[]).unwrap_err();
        assert_eq!(duplicate, "line 2: `kill-grace` is already set in line 1");
    }
}
