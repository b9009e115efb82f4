//! Passwords and other credentials in connector options.

use std::{env, fmt, fs};

use super::{ConnectError, OptionError, Options};

/// The three options that can supply one credential: its value, a file that contains it, and an environment variable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SecretOptions {
    pub(crate) literal: &'static str,
    pub(crate) file: &'static str,
    pub(crate) variable: &'static str,
}

/// Builds the [`SecretOptions`] `NAME`, `NAME_file` and `NAME_env`.
macro_rules! secret_options {
    ($name:literal) => {
        $crate::connect::secret::SecretOptions {
            literal: $name,
            file: concat!($name, "_file"),
            variable: concat!($name, "_env"),
        }
    };
}
pub(crate) use secret_options;

/// The source of a credential. Files and variables are read on the workers, so that plans contain only their names.
#[derive(Clone)]
pub(crate) enum Secret {
    Literal(String),
    File { option: &'static str, path: String },
    Variable { option: &'static str, name: String },
}

impl Secret {
    /// Takes at most one of the options.
    pub(crate) fn parse(options: &mut Options, keys: SecretOptions) -> Result<Option<Secret>, OptionError> {
        let conflict = |key, other| Err(OptionError::new(key, format!("no value, because {other} is set")));
        match [keys.literal, keys.file, keys.variable].map(|key| options.text(key)) {
            [None, None, None] => Ok(None),
            [Some(value), None, None] => Ok(Some(Secret::Literal(value))),
            [None, Some(path), None] => Ok(Some(Secret::File {
                option: keys.file,
                path,
            })),
            [None, None, Some(name)] => Ok(Some(Secret::Variable {
                option: keys.variable,
                name,
            })),
            [Some(_), Some(_), _] => conflict(keys.literal, keys.file),
            [Some(_), None, Some(_)] => conflict(keys.literal, keys.variable),
            [None, Some(_), Some(_)] => conflict(keys.file, keys.variable),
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
