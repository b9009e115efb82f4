//! Inputs: the outputs of other tasks, which the agent pulls from their agents.
//!
//! The task's scheduler names one input at a time, with a scoped token for just that sandbox. The other agent sends
//! the manifest on one line, and then the contents of its files. The scheduler also decides whether to retry.

use std::io::{self, BufRead as _, Read};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::Bytes;
use proffer_http::client::{Request, Stream};
use proffer_http::tls::Connector;
use proffer_images::checksum;
use proffer_proto::internal::results::InputProblem::{Gone, Unavailable};
use proffer_proto::internal::results::{
    Input, InputProblem, InputRequest, InputResponse, MANIFEST_BYTES_MAX, Manifest, OutputFile,
};
use proffer_units::format_bytes;

use super::TaskFetch;
use super::deliveries::Deliveries;
use super::unpack::Budget;

/// The tasks that wait for inputs. A request comes with the TLS connector for the agent that it names.
pub(crate) type Inputs = Deliveries<(InputRequest, Option<Connector>), InputResponse>;

enum Failure {
    /// It is reported to the scheduler.
    Source(InputProblem),
    /// It fails the launch.
    Local(String),
}

/// A response body, for blocking reads.
struct Body<'a> {
    fetch: &'a TaskFetch<'a>,
    stream: Stream,
    pending: Bytes,
    is_broken: bool,
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.is_empty() {
            let next = self.fetch.wait(self.stream.next());
            self.is_broken = !matches!(next, Ok(Some(_)));
            self.pending = next?.ok_or(io::ErrorKind::UnexpectedEof)?;
        }
        let count = buffer.len().min(self.pending.len());
        buffer[..count].copy_from_slice(&self.pending.split_to(count));
        Ok(count)
    }
}

impl TaskFetch<'_> {
    /// Fetches all inputs into a directory of the sandbox.
    pub(super) fn fetch_inputs(&mut self, directory: &Path, budget: &mut Budget<'_>) -> Result<(), String> {
        let created = self.destination.directory(directory);
        created.map_err(|error| format!("failed to create `{}` in the sandbox: {error}", directory.display()))?;
        let (fetcher, task) = (self.fetcher, self.task);
        let (mut inbox, mut received, mut bytes) = (fetcher.inputs.open(task, "inputs"), 0, 0);
        loop {
            let ((request, connector), reply) = inbox.receive(self.runtime)?;
            let mut problem = None;
            if let Some((_, input)) = request.input.filter(|(position, _)| *position == received) {
                match self.fetch_input(&directory.join(&input.directory), &input, connector, budget) {
                    Ok(size) => (received, bytes) = (received + 1, bytes + size),
                    Err(Failure::Local(text)) => return Err(format!("{}: {text}", input.directory)),
                    Err(Failure::Source(found)) => {
                        let (Gone(text) | Unavailable(text)) = &found;
                        self.progress.log(&format!("{}: {text}", input.directory));
                        problem = Some(found);
                    }
                }
                inbox.record_progress();
            }
            // The sender may have disconnected.
            let _ = reply.send(InputResponse { received, problem });
            if received >= request.count {
                fetcher.counters.bytes.fetch_add(bytes, Relaxed);
                let text = format!("the outputs of {received} tasks, {}", format_bytes(bytes));
                self.progress.log(&text);
                return Ok(());
            }
        }
    }

    /// Copies the outputs of one task, and returns their size.
    fn fetch_input(
        &self,
        directory: &Path,
        input: &Input,
        connector: Option<Connector>,
        budget: &mut Budget<'_>,
    ) -> Result<u64, Failure> {
        let mut body = io::BufReader::with_capacity(128 << 10, self.request(input, connector)?);
        let mut line = Vec::new();
        let read = (&mut body)
            .take(MANIFEST_BYTES_MAX as u64 + 1)
            .read_until(b'\n', &mut line);
        read.map_err(unavailable)?;
        let json = line.trim_ascii_end();
        let digest = checksum::of(json).hex();
        if input
            .manifest
            .as_ref()
            .is_some_and(|expected| !digest.starts_with(expected))
        {
            return Err(Failure::Source(Gone("their manifest has changed".to_owned())));
        }
        let manifest: Manifest = serde_json::from_slice(json).map_err(unavailable)?;
        if manifest.bytes() > budget.remaining_bytes() {
            let text = "the inputs are larger than the task's fetch limit, which its `disk` and --fetch-bytes-max set";
            return Err(Failure::Local(text.to_owned()));
        }
        let local = |error: io::Error| Failure::Local(format!("failed to write the input: {error}"));
        self.destination.directory(directory).map_err(local)?;
        for file in &manifest.files {
            match self.copy_input(&mut body, &directory.join(&file.path), file) {
                Ok(checksum) if checksum == file.checksum => {}
                Ok(_) => {
                    let text = format!("the output `{}` has changed", file.path.escape_debug());
                    return Err(Failure::Source(Gone(text)));
                }
                Err(error) if body.get_ref().is_broken => return Err(unavailable(error)),
                Err(error) => return Err(local(error)),
            }
        }
        budget.deduct(manifest.bytes());
        Ok(manifest.bytes())
    }

    fn request(&self, input: &Input, connector: Option<Connector>) -> Result<Body<'_>, Failure> {
        let path: String = input.sandbox.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let mut request = Request::get(&input.address, format!("/files/outputs?contents=true&path={path}"))
            .over(connector)
            .within(self.fetcher.settings.connection.stall_timeout);
        if let Some(token) = &input.token {
            request = request.token(token);
        }
        let mut stream = self.wait(request.open()).map_err(unavailable)?;
        let status = stream.status.as_u16();
        if status == 200 {
            return Ok(Body {
                fetch: self,
                stream,
                pending: Bytes::new(),
                is_broken: false,
            });
        }
        let text = self.wait(stream.rest(64 << 10)).map_err(unavailable)?;
        let text: String = String::from_utf8_lossy(&text).chars().take(300).collect();
        Err(Failure::Source(match status {
            404 => Gone("their agent is of an older release, which records no outputs".to_owned()),
            410 => Gone(text),
            _ => Unavailable(text),
        }))
    }

    /// Writes one file, and returns its checksum.
    fn copy_input(&self, body: &mut impl Read, path: &Path, expected: &OutputFile) -> io::Result<String> {
        self.fetcher.make_room(expected.bytes);
        let mut file = self.destination.replace(path)?;
        let checksum = checksum::copy(&mut body.take(expected.bytes), &mut file, |_| Ok(()))?;
        let mode = if expected.is_executable { 0o755 } else { 0o644 };
        self.destination.set_owner_and_mode(&file, mode)?;
        Ok(checksum.to_string())
    }

    /// Waits for the other agent, until it stalls or the launch is cancelled.
    fn wait<T, E: Into<io::Error>>(&self, response: impl Future<Output = Result<T, E>>) -> io::Result<T> {
        let (mut cancelled, timeout) = (self.cancelled.clone(), self.fetcher.settings.connection.stall_timeout);
        self.runtime.block_on(async {
            tokio::select! {
                response = tokio::time::timeout(timeout, response) => response?.map_err(Into::into),
                _ = cancelled.wait_for(|cancelled| *cancelled) => Err(io::Error::other("the fetch was cancelled")),
            }
        })
    }
}

fn unavailable(error: impl ToString) -> Failure {
    Failure::Source(Unavailable(error.to_string()))
}
