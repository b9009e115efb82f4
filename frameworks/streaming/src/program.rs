//! The entry point of a Rust job. One executable runs the job locally, prints its specification, and serves as its
//! workers.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use proffer_errors::with_causes;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::typed::Job;

use crate::assignment::ASSIGNMENT_VARIABLE;
use crate::report::Exit;
use crate::worker;

const LOCAL_FLAG: &str = "--local";

/// The interval at which a local run prints problems.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a program that is a streaming job. Return the result from `main`.
///
/// - If the streaming framework started the process, it runs as a worker.
/// - With `--local` it runs the job in this process on one thread, or with `--local=4` on four. Ctrl-C drains the job:
///   the input read so far is processed and written. A second Ctrl-C stops it at once.
/// - Otherwise it prints a specification for `proffer stream run`.
///
/// All other arguments belong to the program. Its workers get the same arguments, and must build the same job from
/// them.
///
/// ```
/// use std::process::ExitCode;
///
/// use proffer_stream_engine::typed::{Destination, Job, Origin};
///
/// fn main() -> ExitCode {
///     let logs = std::env::args().nth(1).unwrap_or("/var/log/*.log".to_owned());
///     let job = Job::new("errors", move |flow| {
///         let lines = Origin::<String>::connector("files").with("path", &logs).with("format", "raw");
///         flow.source("lines", lines)
///             .filter(|line| line.contains("ERROR"))
///             .sink("errors", Destination::connector("print"));
///     });
///     proffer_streaming::main(job)
/// }
/// ```
pub fn main(job: Job) -> ExitCode {
    if std::env::var_os(ASSIGNMENT_VARIABLE).is_some() {
        return match worker::assignment() {
            Ok(assignment) => worker::run(assignment, move || job.graph()).into(),
            Err(error) => worker::refuse(&error),
        };
    }
    let arguments: Vec<String> = std::env::args_os()
        .skip(1)
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let result = match arguments.iter().find_map(|argument| parse_local_flag(argument)) {
        Some(Ok(threads)) => run_locally(&job, threads),
        Some(Err(error)) => Err((Exit::Usage, error)),
        None => print_specification(&job, &arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err((exit, error)) => {
            eprintln!("{}: {error}", job.name());
            exit.into()
        }
    }
}

/// Parses the thread count, if the argument is `--local`.
fn parse_local_flag(argument: &str) -> Option<Result<usize, String>> {
    let number = match argument.strip_prefix(LOCAL_FLAG)? {
        "" => return Some(Ok(1)),
        rest => rest.strip_prefix('=')?,
    };
    let threads = number
        .parse::<usize>()
        .ok()
        .filter(|threads| (1..=256).contains(threads));
    Some(threads.ok_or_else(|| format!("{LOCAL_FLAG}={number}: expected 1 to 256 threads")))
}

/// Runs the job in this process, and prints problems as they occur.
fn run_locally(job: &Job, threads: usize) -> Result<(), (Exit, String)> {
    job.graph().map_err(|error| (Exit::Program, error.to_string()))?;
    let handle = Handle::default();
    drain_on_interrupt(handle.clone());
    let (outcome_tx, outcome_rx) = mpsc::channel();
    {
        let (job, handle) = (job.clone(), handle.clone());
        thread::spawn(move || outcome_tx.send(job.run_in(Local::new(job.name(), threads), &handle)));
    }
    let (mut printed_count, mut last_printed) = (0, BTreeMap::new());
    let outcome = loop {
        let outcome = outcome_rx.recv_timeout(REPORT_INTERVAL);
        let problems = handle.problems();
        for (step, problem) in &problems[printed_count..] {
            // A persistent problem is reported repeatedly, so print only changes.
            if last_printed.insert(step.clone(), problem.clone()).as_ref() != Some(problem) {
                eprintln!("{step}: {}", problem.as_deref().unwrap_or("recovered"));
            }
        }
        printed_count = problems.len();
        match outcome {
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err((Exit::Defect, "the job panicked".to_owned())),
            Ok(outcome) => break outcome,
        }
    };
    match outcome {
        Ok(Outcome::Finished) => Ok(()),
        Ok(Outcome::Stopped) => Err((
            Exit::Fault,
            "the job was stopped before the end of its input".to_owned(),
        )),
        Err(error) => Err((Exit::Fault, with_causes(&error))),
    }
}

fn drain_on_interrupt(handle: Handle) {
    let listen = async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            handle.drain();
        }
        if tokio::signal::ctrl_c().await.is_ok() {
            handle.stop();
        }
    };
    // Without a signal handler, Ctrl-C terminates the process as usual.
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
        thread::spawn(move || runtime.block_on(listen));
    }
}

/// Prints the job's specification.
fn print_specification(job: &Job, arguments: &[String]) -> Result<(), (Exit, String)> {
    job.graph().map_err(|error| (Exit::Program, error.to_string()))?;
    let program = std::env::current_exe().map_err(|error| {
        (
            Exit::Defect,
            format!("failed to find the path of this executable: {error}"),
        )
    })?;
    let text = specification(job.name(), &program, arguments);
    let printed = io::stdout().write_all(text.as_bytes());
    printed.map_err(|error| (Exit::Fault, format!("failed to write to standard output: {error}")))
}

fn specification(job: &str, program: &Path, arguments: &[String]) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    let name: String = job.chars().map(sanitize).take(64).collect();
    let name = if name.is_empty() { "job".to_owned() } else { name };
    let program = program.to_string_lossy().into_owned();
    let command: Vec<&String> = std::iter::once(&program).chain(arguments).collect();
    // JSON is YAML, too.
    let command = serde_json::json!(command);
    format!(
        "# This program is a streaming job. To run it locally, add the argument {LOCAL_FLAG}.\n# To run it on a \
         cluster, save this text as {name}.yaml and use `proffer stream run {name}.yaml`.\nname: \
         {name:?}\nprogram: {command}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_says_how_it_is_run() {
        let text = specification(
            "Ada's job",
            Path::new("/srv/ada"),
            &["*.log".to_owned(), "a \"b\"".to_owned()],
        );
        assert!(
            text.ends_with("\nname: \"Ada-s-job\"\nprogram: [\"/srv/ada\",\"*.log\",\"a \\\"b\\\"\"]\n"),
            "{text}"
        );
    }

    #[test]
    fn only_its_own_argument_is_taken() {
        let found = ["--local", "--local=4", "--locally", "local", "/--local"].map(parse_local_flag);
        assert_eq!(found, [Some(Ok(1)), Some(Ok(4)), None, None, None]);
        let refused = parse_local_flag("--local=0").unwrap().unwrap_err();
        assert_eq!(refused, "--local=0: expected 1 to 256 threads");
    }
}
