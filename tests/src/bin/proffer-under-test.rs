//! The `proffer` command with failpoints. It is built with the tests, so they never run a stale binary.
//!
//! `proffer_faults::armed` describes the syntax. `PROFFER_FAULTS` arms failpoints from the start, and the file
//! `$PROFFER_FAULTS_FILE.<pid>` arms them once it exists. Released programs are built without failpoints.

// A test that misspells a failpoint needs to see the error.
#![allow(clippy::print_stderr)]

use std::path::PathBuf;
use std::process::ExitCode;

/// The same allocator as `proffer`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    proffer_settings::record_commit!();
    let faults = std::env::var("PROFFER_FAULTS").ok();
    let file = std::env::var("PROFFER_FAULTS_FILE").ok();
    let file = file.map(|file| PathBuf::from(format!("{file}.{}", std::process::id())));
    if (faults.is_some() || file.is_some())
        && let Err(problem) = proffer_faults::armed::arm(faults.as_deref().unwrap_or_default(), file)
    {
        eprintln!("PROFFER_FAULTS: {problem}");
        return ExitCode::FAILURE;
    }
    proffer::main()
}
