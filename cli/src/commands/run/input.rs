//! Forwarding of standard input to the task.

use std::time::Duration;

use proffer_proto::v1::ContainerId;
use proffer_sdk::CallError;
use proffer_sdk::operator::AgentClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::output::AgentEndpoint;
use crate::commands::session::{self, agent_failure, stdio};
use crate::exit::Failure;

/// Capacity of the queue of input chunks; a full queue blocks the writer.
const CHUNKS_MAX: usize = 4;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Forwards standard input until it ends. If forwarding fails, the task gets no end of file, so it cannot mistake
/// partial input for complete input.
///
/// A broken connection is retried only before the first byte, because afterwards it is unknown how much arrived.
pub(super) async fn forward_stdin(endpoint: AgentEndpoint, container: ContainerId) -> Result<(), Failure> {
    let mut input = stdio::read_input();
    let mut has_sent = false;
    loop {
        let (calls, outbound) = mpsc::channel(CHUNKS_MAX);
        let _ = calls.try_send(session::attach(container.clone()));
        let sent = &mut has_sent;
        let input = &mut input;
        let forward = async move {
            while let Ok(permit) = calls.reserve().await
                && let Some(chunk) = input.recv().await
            {
                permit.send(session::input_data(&chunk?));
                *sent = true;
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
