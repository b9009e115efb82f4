//! Forwarding of standard input and terminal sizes to the task.

use std::time::Duration;

use proffer_proto::v1::ContainerId;
use proffer_sdk::CallError;
use proffer_sdk::operator::AgentClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::output::AgentEndpoint;
use crate::commands::session::{self, agent_failure, stdio};
use crate::commands::terminal;
use crate::exit::Failure;
use crate::platform;

/// Capacity of the queue of input chunks; a full queue blocks the writer.
const CHUNKS_MAX: usize = 4;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Forwards standard input until it ends. If forwarding fails, the task gets no end of file, so it cannot mistake
/// partial input for complete input.
///
/// A broken connection is retried only before the first byte, because afterwards it is unknown how much arrived.
pub(super) async fn forward(
    endpoint: AgentEndpoint,
    container: ContainerId,
    has_input: bool,
    has_terminal: bool,
) -> Result<(), Failure> {
    // Without input, the channel stays open and empty.
    let (_sender, empty) = mpsc::channel(1);
    let mut input = if has_input { stdio::read_input() } else { empty };
    let mut window_changes = platform::window_changes()?;
    let mut has_sent = false;
    loop {
        let (calls, outbound) = mpsc::channel(CHUNKS_MAX);
        let _ = calls.try_send(session::attach(container.clone()));
        let sent = &mut has_sent;
        let (input, window_changes) = (&mut input, &mut window_changes);
        let forward = async move {
            // The size may have changed since the launch.
            let mut is_resized = has_terminal;
            while let Ok(permit) = calls.reserve().await {
                if std::mem::take(&mut is_resized)
                    && let size = terminal::size()
                    && size.window_size.is_some()
                {
                    permit.send(session::resized(size));
                    continue;
                }
                tokio::select! {
                    chunk = input.recv() => {
                        let Some(chunk) = chunk else { break };
                        permit.send(session::input_data(&chunk?));
                        *sent = true;
                    }
                    _ = window_changes.recv(), if has_terminal => is_resized = true,
                }
            }
            Ok::<(), Failure>(())
        };
        let call = async {
            let mut agent = AgentClient::connect_with(&endpoint.address, endpoint.tokens.clone()).await?;
            if let Some(token) = &endpoint.token {
                agent = agent.token(token)?;
            }
            agent.input(ReceiverStream::new(outbound)).await
        };
        let error = tokio::select! {
            Err(failure) = forward => return Err(failure),
            result = call => match result {
                Ok(()) => return Ok(()),
                Err(error) => error,
            },
        };
        if has_sent || !matches!(error, CallError::Disconnected(_)) {
            let text = format!("cannot forward standard input: {}", agent_failure(error));
            return Err(Failure::failed(text));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
