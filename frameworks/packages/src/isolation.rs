//! Rendering in a child process, which stops itself at a limit on CPU time and memory.
//!
//! Fuel does not bound all work. A few instructions can build a list that contains itself, or one that contains another
//! twice at each of sixty levels, and the engine prints or compares it in one instruction. A long chain of operators
//! overflows the parser's stack. A team's stored template must not do that to the administrator's command.

use std::io::{self, Read as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use crate::render::{ActionInputs, ConnectInputs, Connection, Rendered, Request, Services, Target};
use crate::steps::Step;
use crate::{Error, Package, Values};

/// The only argument of the child process.
const CHILD_ARGUMENT: &str = "--render-package";

const CPU_TIME_MAX: Duration = Duration::from_secs(1);
const MEMORY_MIB_MAX: u64 = 64;
/// The limit on elapsed time, where the system has no `/proc`.
const ELAPSED_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// It is larger than the memory limit, so that deep recursion reaches that limit first.
const STACK_BYTES: usize = 256 << 20;
/// The size limit of the result as JSON.
const RESULT_BYTES_MAX: usize = 8 << 20;

/// The subject of an error that belongs to no file.
const TEMPLATES: &str = "the package's templates";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The result of the child process. An error has a file and a problem.
type Outcome = Result<Rendered, (String, String)>;

impl Package {
    /// Renders the services of the installation `name`, in the order of their files. There is at least one. In an
    /// upgrade, `previous` has the currently installed values, and `values` includes the `revision`.
    pub fn render(&self, name: &str, values: &Values, previous: Option<&Values>) -> Result<Services, Error> {
        crate::check_name(name)?;
        let previous = previous.cloned();
        Ok(self.run(name, values, Target::Services { previous })?.services)
    }

    /// Renders the connection instructions.
    pub fn connect(&self, name: &str, values: &Values, inputs: ConnectInputs) -> Result<Connection, Error> {
        Ok(self.run(name, values, Target::Connect(inputs))?.connection)
    }

    /// Renders the steps of an action.
    pub fn steps(&self, name: &str, values: &Values, inputs: ActionInputs) -> Result<Vec<Step>, Error> {
        Ok(self.run(name, values, Target::Steps(Box::new(inputs)))?.steps)
    }

    fn run(&self, name: &str, values: &Values, target: Target) -> Result<Rendered, Error> {
        let request = Request {
            files: self.files.clone(),
            name: name.to_owned(),
            values: values.clone(),
            target,
        };
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return request.render();
        }
        let failed = |cause| Error::file(TEMPLATES, format!("failed to render in a child process: {cause}"));
        let outcome = run_child(&request).map_err(failed)?;
        outcome.map_err(|(file, problem)| Error::File { file, problem })
    }
}

/// Makes this program render packages in child processes. Call it first in `main`: in such a child it does the work, and
/// returns the exit code.
pub fn enable() -> Option<ExitCode> {
    if env::args_os().nth(1).is_none_or(|argument| argument != CHILD_ARGUMENT) {
        IS_ENABLED.store(true, Ordering::Relaxed);
        return None;
    }
    Some(serve().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

fn run_child(request: &Request) -> io::Result<Outcome> {
    let mut command = Command::new(env::current_exe()?);
    command.arg(CHILD_ARGUMENT).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::null()).spawn()?;
    // The child reads all input before it writes.
    let input = child.stdin.take().expect("the input is piped");
    let sent = serde_json::to_writer(io::BufWriter::new(input), request);
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("it stopped with {}", output.status)));
    }
    sent?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Renders in a second thread, and watches it. That thread stops with the process.
fn serve() -> io::Result<()> {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input)?;
    let request: Request = serde_json::from_slice(&input)?;
    let (started, initial) = (Instant::now(), usage());
    let (sender, receiver) = mpsc::channel();
    let render = move || {
        let outcome: Outcome = request.render().map_err(|error| match error {
            Error::File { file, problem } => (file, problem),
            other => (TEMPLATES.to_owned(), other.to_string()),
        });
        sender.send(serde_json::to_vec(&outcome))
    };
    thread::Builder::new().stack_size(STACK_BYTES).spawn(render)?;
    let exceeded = loop {
        match receiver.recv_timeout(POLL_INTERVAL) {
            Ok(result) => match result? {
                result if result.len() > RESULT_BYTES_MAX => {
                    break format!("produce more than {RESULT_BYTES_MAX} bytes");
                }
                result => return write(&result),
            },
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("the template engine has panicked")),
            Err(RecvTimeoutError::Timeout) => {}
        }
        match initial.zip(usage()) {
            Some(((_, before), (_, kib))) if kib > before + (MEMORY_MIB_MAX << 10) => {
                break format!("need more than {MEMORY_MIB_MAX} MiB of memory");
            }
            Some(((before, _), (cpu_time, _))) if cpu_time > before + CPU_TIME_MAX => {
                break format!("need more than {} s of CPU time", CPU_TIME_MAX.as_secs());
            }
            None if started.elapsed() > ELAPSED_MAX => break format!("take more than {} s", ELAPSED_MAX.as_secs()),
            _ => {}
        }
    };
    let problem = format!("they {exceeded}; use smaller and less deeply nested values and expressions");
    write(&serde_json::to_vec(&Outcome::Err((TEMPLATES.to_owned(), problem)))?)
}

fn write(result: &[u8]) -> io::Result<()> {
    let mut output = io::stdout();
    io::Write::write_all(&mut output, result)?;
    io::Write::flush(&mut output)
}

/// The CPU time of this process and its resident memory in KiB, on Linux.
fn usage() -> Option<(Duration, u64)> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The fields after the program's name begin with the third. `utime` and `stime` are the 14th and the 15th.
    let times = stat.rsplit(')').next()?.split_whitespace().skip(11).take(2);
    let ticks: u64 = times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib = resident.trim_end_matches("kB").trim().parse().ok()?;
    // The kernel reports 100 ticks a second.
    Some((Duration::from_millis(ticks * 10), kib))
}
