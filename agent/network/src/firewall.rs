//! Detection of host firewalls that cut containers off.
//!
//! A packet must pass every base chain of its netfilter hook, so the agent's own table cannot overrule a drop in
//! another table. The agent therefore simulates how typical packets traverse the other tables, and reports any chain
//! that is certain to drop such a packet.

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

/// Returns a message that names the blocking firewalls and the command that allows the traffic, or `None` if no
/// firewall is certain to block the traffic.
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
