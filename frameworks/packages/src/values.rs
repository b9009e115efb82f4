//! The values of options and parameters, which result from their defaults and `--set`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::overrides::{OVERRIDE_FORMS, Override};
use crate::template::is_marker;
use crate::{Action, Error, OptionSpec, OptionType, Overrides, Package, Values, suggestion};

/// The maximum size of one value as text.
const VALUE_BYTES_MAX: usize = 8 * 1024;

type Definitions = [(String, OptionSpec)];

impl Package {
    /// Returns the value of every option, and of `rack`. Entries of a map are added to its default.
    pub fn values(&self, overrides: &Overrides) -> Result<Values, Error> {
        let mut rack = None;
        for (key, text) in overrides.iter().filter(|(key, _)| self.is_override(key)) {
            check_text(key, key)?;
            check_text(key, text)?;
            if let Some(attribute) = Override::parse(key, text)?.rack()
                && *rack.get_or_insert_with(|| attribute.to_owned()) != attribute
            {
                return Err(Error::option(key, "differs from the `rack` of another service"));
            }
        }
        let set = overrides.iter().filter(|(key, _)| !self.is_override(key));
        let mut values = resolve(&self.options, set, |name| self.option(name))?;
        values.entry("rack").or_insert(rack.unwrap_or_default().into());
        Ok(values)
    }

    /// Rejects a change of a fixed option.
    pub fn check_fixed(&self, before: &Values, after: &Values) -> Result<(), Error> {
        for (name, option) in self.options.iter().filter(|(_, option)| option.fixed) {
            if let Some(old) = before.get(name).filter(|old| after.get(name) != Some(old)) {
                let problem = format!("cannot change after the installation; it is {:?}", option.display(old));
                return Err(Error::option(name, problem));
            }
        }
        Ok(())
    }

    /// Rejects an option among the `unread` ones that differs from its default, unless `before` has set it alike.
    pub fn check_effect(
        &self,
        overrides: &Overrides,
        before: Option<&Overrides>,
        unread: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let values = self.values(overrides)?;
        for (key, text) in overrides {
            let name = key.split('.').next().unwrap_or_default();
            let is_new = before.is_none_or(|before| before.get(key) != Some(text));
            if is_new && unread.contains(name) && self.option(name)?.default.as_ref() != values.get(name) {
                return Err(Error::option(key, "has no effect with the other options; leave it out"));
            }
        }
        Ok(())
    }

    /// Looks up an option. The error lists the known ones.
    pub fn option(&self, name: &str) -> Result<&OptionSpec, Error> {
        find(&self.options, name).ok_or_else(|| {
            let kinds = OVERRIDE_FORMS.map(|(kind, _)| kind);
            let hint = suggestion(name, names(&self.options).chain(kinds));
            let (known, kinds) = (list(&self.options, "no options"), kinds.join(", "));
            let problem = format!("is unknown{hint}; {} has {known}; every package has {kinds}", self.name);
            Error::option(name, problem)
        })
    }
}

impl Action {
    /// Returns the value of every parameter.
    pub fn values(&self, set: &Overrides) -> Result<Values, Error> {
        let parameter = |name: &str| {
            find(&self.parameters, name).ok_or_else(|| {
                let hint = suggestion(name, names(&self.parameters));
                let known = list(&self.parameters, "no parameters");
                Error::option(name, format!("is unknown{hint}; {} has {known}", self.name))
            })
        };
        resolve(&self.parameters, set.iter(), parameter).map_err(|error| match error {
            Error::Option { name, problem } => Error::Parameter { name, problem },
            other => other,
        })
    }
}

fn resolve<'a>(
    definitions: &'a Definitions,
    set: impl Iterator<Item = (&'a String, &'a String)>,
    look_up: impl Fn(&str) -> Result<&'a OptionSpec, Error>,
) -> Result<Values, Error> {
    let defaults = definitions.iter();
    let defaults = defaults.filter_map(|(name, option)| Some((name.clone(), option.default.clone()?)));
    let mut values: Values = defaults.collect();
    for (key, text) in set {
        let (name, entry) = match key.split_once('.') {
            Some((name, entry)) => (name, Some(entry)),
            None => (key.as_str(), None),
        };
        let option = look_up(name)?;
        check_text(key, key)?;
        check_text(key, text)?;
        match entry {
            None => {
                let value = option
                    .convert_setting(name, text)
                    .map_err(|problem| Error::option(key, problem))?;
                values.insert(key.clone(), value);
            }
            Some("") => return Err(Error::option(key, "lacks a key after the dot")),
            Some(entry) if option.kind == OptionType::Map => {
                // Other characters are syntax in some configuration file, such as `#` for a comment.
                if !entry.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
                    return Err(Error::option(
                        key,
                        "has an invalid key; accepted: letters, digits, `.`, `_` and `-`",
                    ));
                }
                values.entry(name).or_insert(Value::Null)[entry] = text.as_str().into();
            }
            Some(_) => return Err(Error::option(name, format!("is not a map; set it as {name}=VALUE"))),
        }
    }
    match definitions.iter().find(|(name, _)| !values.contains_key(name)) {
        Some((name, option)) => {
            let problem = format!("is required; add `--set {name}=VALUE` with {}", option.accepted());
            Err(Error::option(name, problem))
        }
        None => Ok(values),
    }
}

fn find<'a>(definitions: &'a Definitions, name: &str) -> Option<&'a OptionSpec> {
    let found = definitions.iter().find(|(other, _)| other == name);
    found.map(|(_, option)| option)
}

fn names(definitions: &Definitions) -> impl Iterator<Item = &str> {
    definitions.iter().map(|(name, _)| name.as_str())
}

fn list(definitions: &Definitions, if_empty: &str) -> String {
    match definitions.is_empty() {
        true => if_empty.to_owned(),
        false => Vec::from_iter(names(definitions)).join(", "),
    }
}

/// Rejects text that would not reach a program literally, or that could add lines to a configuration file.
fn check_text(key: &str, text: &str) -> Result<(), Error> {
    let is_special = |c: char| c.is_control() || is_marker(c) || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c);
    let problem = if text.len() > VALUE_BYTES_MAX {
        format!("is longer than {VALUE_BYTES_MAX} bytes")
    } else if let Some(special) = text.chars().find(|c| is_special(*c)) {
        format!("contains {special:?}; accepted: one line of printable text")
    } else if text.contains("{{secret") {
        "contains `{{`; pass a secret as a variable with `--set secrets.NAME=ROLE/SECRET`, or as a file with \
         `--set secret_files.FILE=ROLE/SECRET`"
            .to_owned()
    } else if text.contains("{{") {
        "contains `{{`, which would start a placeholder of the service".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::option(key, problem))
}
