//! OCI `startContainer` hooks. A hook's program comes from the container's file system, so it runs like an exec
//! session: with the task's user and confinement.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use proffer_shim::record::Report;
use tokio::runtime::Handle;

use super::container::Container;
use super::exec::{self, Streams};
use super::{Inner, hooks};
use crate::container::edits::{self, ContainerEdits, Hook, HookName};
use crate::spec::ContainerSpec;

/// The limit for a hook's output in an error message.
const OUTPUT_BYTES_MAX: u64 = 4096;

/// Runs the hooks in a container whose process is paused. Must be called on a blocking thread of the runtime.
pub(super) fn run(
    inner: &Arc<Inner>,
    spec: &ContainerSpec,
    edits: &ContainerEdits,
    paused: &Report,
) -> Result<(), String> {
    let container = Container::adopt(&spec.id, (paused.shim, paused.task), None);
    let container = container.ok().flatten().ok_or("the container has exited")?;
    edits
        .hooks(HookName::StartContainer)
        .try_for_each(|hook| run_one(inner, spec, &container, hook).map_err(|problem| hooks::failure(hook, &problem)))
}

fn run_one(inner: &Arc<Inner>, spec: &ContainerSpec, container: &Container, hook: &Hook) -> Result<(), String> {
    let arguments = hook.args.iter().skip(1).cloned();
    let spec = ContainerSpec {
        argv: std::iter::once(hook.path.display().to_string())
            .chain(arguments)
            .collect(),
        environment: (edits::variables(&hook.env))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        ..spec.clone()
    };
    let (mut process, exit_watcher) = exec::spawn_in_container(inner, &spec, container, Streams::Pipes)
        .map_err(|error| format!("failed to {}: {}", error.stage, error.reason))?;
    let runtime = Handle::current();
    runtime.spawn(exit_watcher.watch_exit(Arc::downgrade(inner)));
    if let Some(input) = process.input.take() {
        let state = hooks::state(inner, &spec.id, hook.hook_name, Some(container.task_pid()));
        // The state fits into the pipe, and a hook need not read it.
        let _ = File::from(input).write_all(state.to_string().as_bytes());
    }
    let (streams, timeout) = ([process.output.take(), process.errors.take()], hooks::timeout(hook));
    std::thread::scope(|scope| {
        let readers = streams.map(|stream| scope.spawn(|| read(stream)));
        let exit = runtime.block_on(async { tokio::time::timeout(timeout, process.wait()).await });
        // Kills a hook that has timed out, which closes its streams.
        drop(process);
        let output: Vec<u8> = readers
            .into_iter()
            .flat_map(|reader| reader.join().unwrap_or_default())
            .collect();
        let exit = exit.map_err(|_| format!("timed out after {} s", timeout.as_secs()))?;
        let status = match (exit.code, exit.signal) {
            (Some(0), _) => return Ok(()),
            (Some(code), _) => format!("exit status: {code}"),
            (None, signal) => format!("signal: {}", signal.unwrap_or(libc::SIGKILL)),
        };
        Err(format!("failed with {status}: {}", proffer_plugins::excerpt(&output)))
    })
}

/// Reads a stream to its end, and returns its beginning.
fn read(stream: Option<OwnedFd>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut stream) = stream.map(File::from) {
        let _ = rustix::io::ioctl_fionbio(&stream, false);
        let _ = (&mut stream).take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
    }
    bytes
}
