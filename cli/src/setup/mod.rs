//! `proffer init` and `proffer join`: the set-up of a machine with the packaged settings files and systemd units.
//!
//! A *server* runs a master, an agent and the bundled schedulers. Each command reads the [`machine`], runs the
//! [`checks`], makes a [`plan`], and prints or executes its [`steps`]. Progress is not recorded: every step is
//! idempotent, so an interrupted command is simply repeated.

mod checks;
mod cluster;
pub(crate) mod command;
mod files;
mod goal;
mod machine;
mod plan;
mod programs;
mod settings;
mod steps;
mod systemd;
