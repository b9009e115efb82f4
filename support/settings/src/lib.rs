//! Settings of the four programs: master, agent, and the schedulers of services and of streaming jobs.
//!
//! Each program declares its flags once, with clap. This crate reads the file that `--config` names, checks every value with the
//! parser of its flag, and gives the values to clap as defaults. So a flag comes before its environment variable, the variable
//! before the file, and the file before the built-in default.
//!
//! To rename a flag, keep the old name as a hidden `alias`. The old flag, its key in settings files and its environment variable then
//! keep working.
//!
//! | module | what it holds |
//! |---|---|
//! | `log_level` | what is logged |
//! | `text` | what a file says, in TOML or as plain lines of `name = value` |
//! | `flags` | which flag a name means, and the value as that flag takes it |
//! | `program` | the command line of a program, with its file |
//!
//! Durations and addresses are read by `proffer_parsers`, as frameworks outside of this repository take them, too.

mod flags;
mod log_level;
mod program;
mod text;

pub use flags::settings;
pub use log_level::log_level;
pub use proffer_parsers::{
    FOREVER, OrNever, bytes, duration, duration_or_forever, duration_or_none, listening_address, longer_than_zero,
    seconds_or_forever, whole_seconds,
};
pub use program::{Effective, Error, Origins, Problem, Setting, check, known, parse, with_config, with_file};
