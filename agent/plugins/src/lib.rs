//! Calls of plugins, with a timeout and an output limit. A *plugin* is an external program that reads JSON from standard
//! input: a CNI plugin, an isolator module or an OCI hook.

mod orphans;

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Map, Value};

pub use orphans::kill_orphans;

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The length of the plugin output that is quoted in errors.
const EXCERPT_CHARS_MAX: usize = 300;

/// Returns the command for a plugin. It inherits no variables, and gets the system's `PATH`.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Runs a plugin and parses its JSON output. No output counts as an empty object. `started` is called once it runs.
pub fn call(
    command: Command,
    input: &Value,
    timeout: Duration,
    started: impl FnOnce(),
) -> Result<Map<String, Value>, String> {
    let stdout = execute(command, input, timeout, started)?;
    match serde_json::from_slice(&stdout) {
        Ok(Value::Object(response)) => Ok(response),
        _ if stdout.iter().all(u8::is_ascii_whitespace) => Ok(Map::new()),
        _ => Err(format!(
            "the plugin's output is not a JSON object: {}",
            excerpt(&stdout)
        )),
    }
}

/// Runs a plugin whose output matters only if it fails.
pub fn run(command: Command, input: &Value, timeout: Duration) -> Result<(), String> {
    execute(command, input, timeout, || ()).map(drop)
}

/// Runs a program that needs no input, and returns its output.
pub fn output(mut command: Command, timeout: Duration) -> Result<Vec<u8>, String> {
    command.stdin(Stdio::null());
    execute(command, &Value::Null, timeout, || ())
}

/// Returns the output of a plugin that succeeds. At the timeout, its process group is killed.
fn execute(mut command: Command, input: &Value, timeout: Duration, started: impl FnOnce()) -> Result<Vec<u8>, String> {
    let mut child = spawn(&mut command).map_err(|error| format!("failed to start the plugin: {error}"))?;
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    let text = input.to_string();
    if let Some(mut stdin) = child.stdin.take() {
        // Write on a thread, so that a plugin that does not read cannot block the agent.
        thread::spawn(move || stdin.write_all(text.as_bytes()));
    }
    started();
    let (output, errors) = (read(output), read(errors));
    let exit = wait(&mut child, &output, timeout);
    if exit.is_err() {
        let group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let _ = group.map(|group| kill_process_group(group, Signal::KILL));
        let _ = child.wait();
    }
    let (status, stdout) = exit?;
    if status.success() {
        return Ok(stdout);
    }
    match serde_json::from_slice(&stdout) {
        Ok(Value::Object(response)) if response.contains_key("msg") => Err(format_error(&response)),
        _ => {
            let errors = errors.recv_timeout(Duration::from_secs(1)).unwrap_or_default();
            Err(format!(
                "failed with {status}: {}{}",
                excerpt(&stdout),
                excerpt(&errors)
            ))
        }
    }
}

/// Retries on `ETXTBSY`: a concurrent fork may briefly hold a newly written executable open.
fn spawn(command: &mut Command) -> io::Result<Child> {
    for _ in 0..50 {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => thread::sleep(Duration::from_millis(2)),
            result => return result,
        }
    }
    command.spawn()
}

/// Reads a stream on a thread, up to one byte past the limit.
fn read(stream: Option<impl Read + Send + 'static>) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut stdout = Vec::new();
        if let Some(stream) = stream {
            let _ = stream.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut stdout);
        }
        let _ = sender.send(stdout);
    });
    receiver
}

fn wait(child: &mut Child, output: &Receiver<Vec<u8>>, timeout: Duration) -> Result<(ExitStatus, Vec<u8>), String> {
    let started = Instant::now();
    let timeout_error = || format!("timed out after {} s", timeout.as_secs_f64());
    let stdout = output.recv_timeout(timeout).map_err(|_| timeout_error())?;
    if stdout.len() as u64 > OUTPUT_BYTES_MAX {
        return Err("the plugin's output is larger than 1 MiB".into());
    }
    // The plugin has closed its output, so it is about to exit.
    let mut backoff = Duration::from_micros(50);
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Ok((status, stdout)),
            Ok(None) if started.elapsed() < timeout => thread::sleep(backoff),
            Ok(None) => return Err(timeout_error()),
            Err(error) => return Err(format!("failed to wait for the plugin process: {error}")),
        }
        backoff = (backoff * 2).min(Duration::from_millis(20));
    }
}

/// Formats an error object as `7 Invalid Configuration: …`.
fn format_error(response: &Map<String, Value>) -> String {
    let text = |key: &str| response.get(key).and_then(Value::as_str).unwrap_or_default();
    let code = response.get("code").and_then(Value::as_u64);
    let code = code.map_or_else(String::new, |code| format!("{code} "));
    let details = Some(text("details")).filter(|details| !details.is_empty());
    let details = details.map_or_else(String::new, |details| format!(": {details}"));
    excerpt(format!("{code}{}{details}", text("msg")).as_bytes())
}

/// Returns the beginning of a program's output, escaped for an error message.
pub fn excerpt(stdout: &[u8]) -> String {
    let text = String::from_utf8_lossy(stdout);
    let text = text.trim();
    let end = text
        .char_indices()
        .nth(EXCERPT_CHARS_MAX)
        .map_or(text.len(), |(end, _)| end);
    text[..end].escape_debug().to_string().replace("\\\"", "\"")
}
