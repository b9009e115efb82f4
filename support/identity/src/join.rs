//! The commands that join a machine to a cluster, and the default lifetimes of their tokens.

use std::time::Duration;

/// The default lifetime of an agent join token.
pub const AGENT_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);
/// The default lifetime of a master join token. It is short because the token gives access to the cluster key.
pub const MASTER_TOKEN_TTL: Duration = Duration::from_secs(3600);

/// Returns the command that joins an agent.
pub fn agent_line(token: &str, masters: &str) -> String {
    format!("PROFFER_CREDENTIAL={token} proffer agent --master {masters}")
}

/// Returns the command that joins a master.
pub fn master_line(token: &str, masters: &str) -> String {
    format!("PROFFER_CREDENTIAL={token} proffer master --join {masters}")
}
