//! Passwords and other credentials in connector options.

use std::{env, fmt, fs};

use super::{ConnectError, OptionError, Options};
use crate::options::OptionSpec;

/// The source of a credential. Files and variables are read on the workers, so that plans contain only their names.
#[derive(Clone)]
pub(crate) enum Secret {
    Literal(String),
    File { option: String, path: String },
    Variable { option: String, name: String },
}

impl Secret {
    /// Takes at most one of the options `NAME`, `NAME_file` and `NAME_env`.
    pub(crate) fn parse(options: &mut Options, option: &OptionSpec) -> Result<Option<Secret>, OptionError> {
        let [literal, file, variable] = ["", "_file", "_env"].map(|suffix| format!("{}{suffix}", option.name));
        let conflict =
            |key: String, other: String| Err(OptionError::new(key, format!("no value, because {other} is set")));
        match [&literal, &file, &variable].map(|key| options.take(key)) {
            [None, None, None] => Ok(None),
            [Some(value), None, None] => Ok(Some(Secret::Literal(value))),
            [None, Some(path), None] => Ok(Some(Secret::File { option: file, path })),
            [None, None, Some(name)] => Ok(Some(Secret::Variable { option: variable, name })),
            [Some(_), Some(_), _] => conflict(literal, file),
            [Some(_), None, Some(_)] => conflict(literal, variable),
            [None, Some(_), Some(_)] => conflict(file, variable),
        }
    }

    /// Reads the credential. A line break at the end of a file or variable is not part of it.
    pub(crate) fn read(&self) -> Result<String, ConnectError> {
        let text = match self {
            Secret::Literal(value) => return Ok(value.clone()),
            Secret::File { option, path } => fs::read_to_string(path)
                .map_err(|error| ConnectError::permanent(format!("failed to read {option} {path}"), error))?,
            // The error of `env::var` would quote a value that is not UTF-8.
            Secret::Variable { option, name } => env::var(name).map_err(|_| {
                ConnectError::permanent_msg(format!(
                    "{option} names the environment variable {name}, which is not set; run the job with \
                     `--secret {name}=ROLE/NAME`"
                ))
            })?,
        };
        Ok(text.trim_end_matches(['\r', '\n']).to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
