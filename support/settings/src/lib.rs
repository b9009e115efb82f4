//! Settings files for the master, the agent and the bundled schedulers.
//!
//! Each program declares its flags once, with clap. This crate reads the file that `--config` names, validates every
//! value with its flag's parser, and passes the values to clap as defaults. So the precedence is: flag, environment
//! variable, file, built-in default.
//!
//! To rename a flag, keep the old name as a hidden `alias`. The old flag, its key in settings files and its environment variable then
//! keep working.
//!
//! | module | contents |
//! |---|---|
//! | `log_level` | validation of log filters |
//! | `file_format` | parser for TOML and for plain `name = value` lines |
//! | `flags` | mapping of settings to flags |
//! | `program` | parsing of a command line together with its file |
//! | [`version`] | the version and commit of the program |
//!
//! The value parsers are re-exported from `proffer_parsers`, which the SDK also uses.

mod file_format;
mod flags;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod log_level;
mod program;
pub mod version;

pub use flags::settings;
pub use log_level::log_level;
pub use proffer_parsers::{
    FOREVER, OrNever, bytes, duration, duration_or_forever, duration_or_none, listening_address, longer_than_zero,
    seconds_or_forever, whole_seconds,
};
pub use program::{
    Effective, Error, Origins, Problem, Setting, check, count_known_settings, parse, with_config, with_file,
};
