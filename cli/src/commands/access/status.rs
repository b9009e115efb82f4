//! `proffer access status`: the authentication mode, unauthenticated callers, and agents with outdated certificates.

use proffer_proto::access::{OutdatedAgent, UnknownCaller};
use proffer_units::format_timestamp;
use serde::Serialize;

use crate::commands::{ClusterArgs, OrFail, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Format, columns, or_dash};
use crate::suggestion;

#[derive(Debug, Serialize)]
struct StatusObject {
    /// True if authentication is required.
    #[serde(rename = "closed")]
    requires_auth: bool,
    principals: usize,
    /// Unauthenticated callers of the last 24 hours.
    #[serde(rename = "unknown")]
    unauthenticated: Vec<UnauthenticatedRow>,
    /// Agents whose certificate was signed with a previous cluster key.
    outdated: Vec<OutdatedRow>,
}

#[derive(Debug, Serialize)]
struct OutdatedRow {
    id: String,
    hostname: String,
}

columns!(row: OutdatedRow {
    "AGENT WITH OUTDATED CERTIFICATE" => row.id,
    "HOST" => row.hostname,
});

#[derive(Debug, Serialize)]
struct UnauthenticatedRow {
    name: String,
    address: Option<String>,
    connected: bool,
    last: String,
}

columns!(row: UnauthenticatedRow {
    "UNAUTHENTICATED CALLER" => row.name,
    "ADDRESS" => or_dash(row.address.as_ref()),
    "LAST SEEN" => if row.connected { "connected" } else { row.last.as_str() },
});

impl From<UnknownCaller> for UnauthenticatedRow {
    fn from(caller: UnknownCaller) -> Self {
        Self {
            name: caller.name,
            address: caller.address,
            connected: caller.connected,
            last: format_timestamp(caller.last_ms / 1000),
        }
    }
}

pub(super) async fn run(cluster: &ClusterArgs, output: &OutputArgs) -> Result<(), Failure> {
    let state = cluster.access().show().await.or_fail(cluster)?;
    let outdated = state.outdated.into_iter();
    let status = StatusObject {
        requires_auth: state.closed,
        principals: state.principals.len(),
        unauthenticated: state.unknown.into_iter().map(UnauthenticatedRow::from).collect(),
        outdated: outdated
            .map(|OutdatedAgent { id, hostname }| OutdatedRow { id, hostname })
            .collect(),
    };
    match output.output {
        Format::Table => {
            output::text(&suggestion::text(mode(status.requires_auth)))?;
            if !status.unauthenticated.is_empty() {
                output::print(Format::Table, &status.unauthenticated)?;
            }
            if !status.outdated.is_empty() {
                output::print(Format::Table, &status.outdated)?;
                output::text("restart these agents with a new token from `proffer access join`\n")?;
            }
            Ok(())
        }
        format => Ok(output::document(format, &status)?),
    }
}

fn mode(requires_auth: bool) -> &'static str {
    match requires_auth {
        true => "closed: authentication is required\n",
        false => "open: unauthenticated callers have all permissions; `proffer access require-auth` changes that\n",
    }
}
