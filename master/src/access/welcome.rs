//! The welcome message of a new cluster, with the commands that join agents and masters.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub use proffer_identity::join::{AGENT_TOKEN_TTL, MASTER_TOKEN_TTL, agent_line, master_line};
use proffer_identity::{Authority, JoinToken, Kind};

/// The new cluster.
#[derive(Debug, Clone, Copy)]
pub struct Cluster<'a> {
    pub name: &'a str,
    /// The address of its first master.
    pub address: &'a str,
    /// The file `cluster.key`.
    pub key: &'a Path,
    /// True if authentication is required.
    pub requires_authentication: bool,
}

/// Formats the message. It contains join tokens, so print it to a terminal and never log it.
pub fn text(authority: &Authority, cluster: &Cluster<'_>, now: SystemTime) -> String {
    let token = |kind, ttl: Duration, uses| {
        let token = JoinToken::new(kind, Some(now + ttl), uses).sign(authority);
        token.to_string()
    };
    let agent = agent_line(&token(Kind::Agent, AGENT_TOKEN_TTL, None), cluster.address);
    let master = master_line(&token(Kind::Master, MASTER_TOKEN_TTL, Some(1)), cluster.address);
    let mut text = match cluster.requires_authentication {
        true => format!("created cluster {}; authentication is required\n", cluster.name),
        false => format!(
            "created cluster {}; authentication is optional until you run `proffer access require-auth`\n",
            cluster.name
        ),
    };
    let mut line = |label: &str, how: &str| {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "  {label:<14}  {how}");
    };
    line(
        "add an agent",
        &format!("{agent}     (valid for 24 hours; for a new token, run proffer access join)"),
    );
    line(
        "add a master",
        &format!("{master}     (valid once, for 1 hour; then run `proffer masters add` to make it a voter)"),
    );
    let user = rustix::process::geteuid();
    let account = if user.is_root() { "root" } else { "this user" };
    line(
        "you",
        &format!(
            "{account} is the administrator on this machine; elsewhere use proffer access add NAME, then proffer login"
        ),
    );
    line(
        "back up",
        &format!("{}, separately from other backups", cluster.key.display()),
    );
    text
}
