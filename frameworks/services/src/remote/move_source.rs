//! The check that the source of a move still has its data, before a cancellation destroys the target.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_http::client::Request;
use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_sdk::Masters;
use proffer_sdk::operator::{AgentTokens, OperatorClient, agent_address};

use crate::plan::volume_sets::VolumeSet;

const EXPORT: &str = "/volumes/export";
const TIMEOUT: Duration = Duration::from_secs(15);
const ERROR_BYTES_MAX: usize = 4 << 10;

/// Fails unless the agent of `source` can export each of its volumes.
pub(super) async fn check(masters: &Masters, source: &VolumeSet, role: &str) -> Result<(), Rejection> {
    let Some(target) = &source.move_target else {
        return Ok(());
    };
    for (from, to) in source.volumes.iter().zip(&target.volumes) {
        let opened = tokio::time::timeout(TIMEOUT, open_export(masters, &source.agent.agent_id, role, &from.id)).await;
        if let Err(reason) = opened.unwrap_or_else(|_| Err("it did not respond in time".to_owned())) {
            let problem = format!(
                "is not set, but the target of the move may have the only copy: agent on {}: {reason}",
                source.agent.hostname
            );
            let accepted = format!(
                "true; save the copy with `proffer volumes export {} {} --role {role} FILE`, and then run `proffer \
                 service move {} --cancel --destroy-volumes`",
                target.agent.agent_id, to.id, source.instance
            );
            return Err(Rejection::new("destroy_volumes", problem, accepted));
        }
    }
    Ok(())
}

/// Begins an export, and drops it unread.
async fn open_export(masters: &Masters, agent_id: &str, role: &str, volume_id: &str) -> Result<(), String> {
    let agents = OperatorClient::new(masters.clone()).get_agents().await;
    let mut agents = agents.map_err(|error| error.to_string())?.agents.into_iter();
    let agent = agents.find(|agent| agent.agent_info.id.as_ref().is_some_and(|id| id.value == agent_id));
    let address = agent_address(&agent.ok_or("it is not connected")?);
    // A scoped token for a volume names the endpoint as its framework, and the volume as its executor.
    let tokens = AgentTokens::new(masters, agent_id.into());
    let tokens = tokens.within(&EXPORT.into(), &format!("{role}/{volume_id}").into());
    let credentials = tokio::try_join!(tokens.token(Right::Exec), tokens.connector());
    let (token, connector) = credentials.map_err(|error| error.to_string())?;
    let [role, id] = [role, volume_id].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let mut request = Request::new("GET", address, format!("{EXPORT}?role={role}&id={id}"))
        .within(TIMEOUT)
        .over(connector);
    if let Some(token) = &token {
        request = request.token(token);
    }
    let mut stream = request.open().await.map_err(|error| error.to_string())?;
    if stream.status.is_success() {
        return Ok(());
    }
    let text = stream.rest(ERROR_BYTES_MAX).await.map_err(|error| error.to_string())?;
    Err(String::from_utf8_lossy(&text).trim().to_owned())
}
