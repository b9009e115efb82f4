//! Detection of host firewalls that cut containers off.
//!
//! A packet must pass every base chain of its hook, so a rule in the agent's own table cannot overrule another table's drop. The agent
//! therefore traces typical packets through the other tables, without sending any, and reports a chain that is certain to drop one.

mod legacy;
mod nftables;
mod packet;
mod remedy;
mod trace;
mod xtables;

use std::io;

pub(crate) use self::packet::Traffic;
use self::remedy::BlockingChain;
use self::trace::Table;
use crate::netlink::Socket;

/// Returns a message that names the blocking firewalls and the command that allows the traffic, or `None` if it may
/// pass.
pub(crate) fn check(socket: &Socket, traffic: &Traffic<'_>) -> io::Result<Option<String>> {
    let mut blocking = Vec::new();
    for table in nftables::tables(socket)? {
        blocking.extend(blocking_chains(&table, traffic));
    }
    if let Some(table) = legacy::table()? {
        blocking.extend(blocking_chains(&table, traffic));
    }
    Ok(remedy::describe(&blocking))
}

fn blocking_chains(table: &Table<'_>, traffic: &Traffic<'_>) -> Vec<BlockingChain> {
    let chains = table.base_chains.iter().filter(|chain| {
        let flows = traffic.flows(chain.hook);
        flows
            .iter()
            .any(|flow| flow.iter().all(|packet| table.drops(chain, packet)))
    });
    chains.map(|chain| BlockingChain::new(table, chain)).collect()
}
