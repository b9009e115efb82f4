//! Mapping of a file's settings to flags: name lookup, former names, and conversion of values.
//!
//! A flag takes a list if its clap value name ends with a separator and dots, as in `HOST:PORT,...` or
//! `NAME:VALUE;...`. In a file, such a setting may be written as an array. If each item is a pair, as in
//! `NAME:VALUE;...`, the setting may also be written as a table.

use std::error::Error as _;
use std::ffi::OsStr;

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, Command};

use crate::file_format::Value;

/// The flag `--config`, which names the settings file.
pub(crate) const CONFIG: &str = "config";

/// Returns the flags that a settings file may set.
pub fn settings(command: &Command) -> impl Iterator<Item = &Arg> {
    let excluded = [CONFIG, "help", "version"];
    let flags = command.get_arguments();
    flags.filter(move |flag| flag.get_long().is_some_and(|name| !excluded.contains(&name)))
}

/// Finds the flag for a setting's name, alias or environment variable, ignoring case, dashes and underscores.
pub(crate) fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let wanted = normalize(name);
    settings(command).find(|flag| names(flag).any(|name| normalize(&name) == wanted))
}

/// Returns the most similar setting name, for a suggestion.
pub(crate) fn nearest(command: &Command, name: &str) -> Option<String> {
    let wanted = normalize(name);
    let names = settings(command).flat_map(|flag| flag.get_long_and_visible_aliases().unwrap_or_default());
    let scored = names.map(|name| (strsim::jaro_winkler(&normalize(name), &wanted), name.to_owned()));
    let best = scored.max_by(|(one, _), (other, _)| one.total_cmp(other));
    best.filter(|(similarity, _)| *similarity > 0.8).map(|(_, name)| name)
}

fn names(flag: &Arg) -> impl Iterator<Item = String> {
    let long = flag.get_long().map(str::to_owned);
    let aliases = flag.get_all_aliases().unwrap_or_default();
    let variable = flag.get_env().and_then(|name| name.to_str()).map(str::to_owned);
    let aliases = aliases.into_iter().map(str::to_owned);
    long.into_iter()
        .chain(aliases)
        .chain(variable)
        .chain(former_variables(flag))
}

/// Returns the environment variables of a renamed flag's former names, which are its hidden aliases.
fn former_variables(flag: &Arg) -> Vec<String> {
    let suffix = |name: &str| name.replace('-', "_").to_uppercase();
    let variable = flag.get_env().and_then(|name| name.to_str());
    let prefix = variable.and_then(|variable| variable.strip_suffix(&suffix(flag.get_long()?)));
    let aliases = flag.get_aliases().unwrap_or_default().into_iter();
    aliases
        .filter_map(|alias| Some(format!("{}{}", prefix?, suffix(alias))))
        .collect()
}

/// Makes a renamed flag read the variable of a former name, if that is set and the current variable is not.
pub(crate) fn accept_former_variable(flag: Arg) -> Arg {
    let is_set = |name: &OsStr| std::env::var_os(name).is_some();
    match former_variables(&flag).into_iter().find(|name| is_set(name.as_ref())) {
        // Clap needs `'static` names.
        Some(former) if !flag.get_env().is_some_and(is_set) => flag.env(&*former.leak()),
        _ => flag,
    }
}

/// Makes a flag with a shared variable, such as `PROFFER_CREDENTIAL`, prefer the variable of the naming rule.
pub(crate) fn accept_regular_variable(flag: Arg, program: &str) -> Arg {
    let name = flag.get_long().unwrap_or_default().replace('-', "_").to_uppercase();
    let variable = format!("PROFFER_{program}_{name}");
    if flag.get_env().is_some() && std::env::var_os(&variable).is_some_and(|value| !value.is_empty()) {
        return flag.env(&*variable.leak());
    }
    flag
}

fn normalize(name: &str) -> String {
    let alphanumeric = name.chars().filter(|c| c.is_alphanumeric());
    alphanumeric.flat_map(char::to_lowercase).collect()
}

/// Converts a setting's value to the flag's command-line values.
pub(crate) fn values(command: &Command, flag: &Arg, value: Value) -> Result<Vec<String>, String> {
    let syntax = ListSyntax::of(flag);
    match value {
        Value::One(text) => Ok(vec![text]),
        Value::List(items) => {
            let items: Option<Vec<String>> = items.into_iter().map(into_scalar).collect();
            let items = items.ok_or("expected an array of strings or numbers")?;
            syntax
                .join(flag, items)
                .ok_or_else(|| "expected one value, not an array".to_owned())
        }
        Value::Table { is_section, entries } => {
            let pair = syntax.pair.ok_or("this setting does not take a table")?;
            let misplaced = entries
                .iter()
                .find(|(name, _)| is_section && find(command, name).is_some());
            if let Some((name, _)) = misplaced {
                let section = flag.get_long().unwrap_or_default();
                return Err(format!(
                    "`{name}` is a top-level setting but is inside [{section}]; move it above the section header"
                ));
            }
            let mut items = Vec::new();
            for (name, value) in entries {
                syntax.entry(&name, pair, value, &mut items)?;
            }
            syntax
                .join(flag, items)
                .ok_or_else(|| "this setting does not take a table".to_owned())
        }
    }
}

fn into_scalar(value: Value) -> Option<String> {
    match value {
        Value::One(text) => Some(text),
        _ => None,
    }
}

/// The list syntax of a flag.
struct ListSyntax {
    /// The separator between items.
    separator: Option<char>,
    /// The separator between an item's name and value.
    pair: Option<char>,
}

impl ListSyntax {
    fn of(flag: &Arg) -> Self {
        let name = flag.get_value_names().and_then(<[_]>::first);
        let list = name.and_then(|name| name.strip_suffix("..."));
        let separator = list.and_then(|list| list.chars().next_back());
        let pair = list.and_then(|list| list.chars().find(|c| !c.is_alphanumeric() && *c != '-'));
        Self {
            separator,
            pair: pair.filter(|pair| Some(*pair) != separator),
        }
    }

    fn join(&self, flag: &Arg, items: Vec<String>) -> Option<Vec<String>> {
        match self.separator {
            _ if matches!(flag.get_action(), ArgAction::Append) => Some(items),
            Some(separator) => Some(vec![items.join(&separator.to_string())]),
            None => None,
        }
    }

    /// Appends the items for a table entry: `ports = ["1-5", "8-9"]` becomes `ports:[1-5,8-9]`. If items are separated
    /// by commas, `fpgas = ["/dev/a", "/dev/b"]` becomes one item for each element.
    fn entry(&self, name: &str, pair: char, value: Value, items: &mut Vec<String>) -> Result<(), String> {
        let invalid = || format!("`{name}` must be a string, a number, or an array of them");
        match value {
            Value::One(value) => items.push(format!("{name}{pair}{value}")),
            Value::List(values) => {
                let values: Option<Vec<String>> = values.into_iter().map(into_scalar).collect();
                let values = values.ok_or_else(invalid)?;
                if self.separator == Some(',') {
                    items.extend(values.iter().map(|value| format!("{name}{pair}{value}")));
                } else if values
                    .iter()
                    .all(|value| value.starts_with(|c: char| c.is_ascii_digit()))
                {
                    items.push(format!("{name}{pair}[{}]", values.join(",")));
                } else {
                    items.push(format!("{name}{pair}{{{}}}", values.join(",")));
                }
            }
            Value::Table { .. } => return Err(invalid()),
        }
        Ok(())
    }
}

/// Validates values with the flag's own parser.
pub(crate) fn check(flag: &Arg, values: &[String]) -> Result<(), String> {
    let parser: ValueParser = flag.get_value_parser().clone();
    let probe_flag = Arg::new("value")
        .long("value")
        .action(ArgAction::Append)
        .value_parser(parser)
        .ignore_case(flag.is_ignore_case_set())
        .value_delimiter(flag.get_value_delimiter());
    let command = Command::new("value")
        .no_binary_name(true)
        .disable_help_flag(true)
        .arg(probe_flag);
    let checked = command.try_get_matches_from(values.iter().map(|value| format!("--value={value}")));
    checked.map(drop).map_err(|error| describe_error(&error))
}

fn describe_error(error: &clap::Error) -> String {
    if let Some(source) = error.source() {
        return source.to_string();
    }
    match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(accepted)) if !accepted.is_empty() => {
            format!("expected one of {}", accepted.join(", "))
        }
        _ => "a value is missing".to_owned(),
    }
}
