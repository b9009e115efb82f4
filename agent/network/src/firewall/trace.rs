//! Tracing of a packet through the chains of a firewall table.
//!
//! The sample packets are only partly known, so a rule may or may not match. Both cases are then followed. A packet
//! counts as dropped only if no path accepts it.

use std::collections::HashMap;

use super::packet::{Hook, Packet};

/// How deep jumps are followed. The limit of nftables is 16.
const DEPTH_MAX: usize = 64;

/// A three-valued match result. The variants are ordered so that `min` of two results is their logical AND.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    No,
    Maybe,
    Yes,
}

impl Match {
    pub(super) fn from_option(holds: Option<bool>) -> Self {
        holds.map_or(Match::Maybe, |holds| if holds { Match::Yes } else { Match::No })
    }

    pub(super) fn inverted_if(self, is_inverted: bool) -> Self {
        match (self, is_inverted) {
            (Match::Yes, true) => Match::No,
            (Match::No, true) => Match::Yes,
            _ => self,
        }
    }
}

/// The action of a rule for a matching packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Continue,
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// A rule, as a function of the packet.
pub(super) type Rule<'a> = Box<dyn Fn(&Packet) -> (Match, Verdict) + 'a>;

/// A table of nftables or of iptables-legacy.
pub(super) struct Table<'a> {
    /// `ip` or `inet`, or `None` for iptables-legacy.
    pub(super) family: Option<&'static str>,
    pub(super) name: String,
    pub(super) base_chains: Vec<BaseChain>,
    pub(super) chains: HashMap<String, Vec<Rule<'a>>>,
}

/// A chain that is attached to a hook.
pub(super) struct BaseChain {
    pub(super) name: String,
    pub(super) hook: Hook,
    pub(super) accepts_by_policy: bool,
}

/// The ways in which a packet may leave a chain, other than being dropped.
#[derive(Clone, Copy, Default)]
struct Exits {
    accepts: bool,
    returns: bool,
}

impl Table<'_> {
    /// Returns true if the chain is certain to drop or reject the packet.
    pub(super) fn drops(&self, chain: &BaseChain, packet: &Packet) -> bool {
        let exits = self.exits(&chain.name, packet, 0, &mut HashMap::new());
        !(exits.accepts || exits.returns && chain.accepts_by_policy)
    }

    fn exits(&self, chain: &str, packet: &Packet, depth: usize, cache: &mut HashMap<String, Exits>) -> Exits {
        if let Some(exits) = cache.get(chain) {
            return *exits;
        }
        let mut exits = Exits::default();
        let Some(rules) = self.chains.get(chain).filter(|_| depth < DEPTH_MAX) else {
            return Exits { accepts: true, ..exits };
        };
        let mut reaches_end = true;
        for rule in rules {
            let (matches, verdict) = rule(packet);
            if matches == Match::No {
                continue;
            }
            let mut continues = false;
            match &verdict {
                Verdict::Continue => continues = true,
                Verdict::Accept => exits.accepts = true,
                Verdict::Drop => {}
                Verdict::Return => exits.returns = true,
                Verdict::Jump(target) | Verdict::Goto(target) => {
                    let inner = self.exits(target, packet, depth + 1, cache);
                    exits.accepts |= inner.accepts;
                    match verdict {
                        Verdict::Jump(_) => continues = inner.returns,
                        _ => exits.returns |= inner.returns,
                    }
                }
            }
            if exits.accepts || matches == Match::Yes && !continues {
                reaches_end = false;
                break;
            }
        }
        exits.returns |= reaches_end;
        cache.insert(chain.to_owned(), exits);
        exits
    }
}
