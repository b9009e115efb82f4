//! Matches and targets of iptables: `include/uapi/linux/netfilter/xt_*.h` of Linux. iptables-nft embeds them in nftables rules.
//!
//! A [`Match`] is yes, no or maybe, and `min` is the AND of two results. A condition that is not evaluated gives maybe.

use super::packet::Packet;
use super::trace::{Match, Verdict};

/// `XT_CONNTRACK_STATE_DNAT`
const STATE_DNAT: u16 = 1 << 7;

/// Returns the verdict of a built-in target.
pub(super) fn target(name: &str) -> Verdict {
    match name {
        "DROP" | "REJECT" => Verdict::Drop,
        "RETURN" => Verdict::Return,
        // A userspace queue or a SYN proxy may accept the packet, so it does not count as dropped.
        "ACCEPT" | "NFQUEUE" | "QUEUE" | "SYNPROXY" => Verdict::Accept,
        _ => Verdict::Continue,
    }
}

/// Matches if the connection has one of these states.
fn has_state(packet: &Packet, states: u16) -> Match {
    let packet_states = packet.state() | if packet.is_dnat { STATE_DNAT } else { 0 };
    Match::from_option(Some(packet_states & states != 0))
}

/// Evaluates a match from its binary form.
pub(super) fn matches(name: &str, revision: u32, info: &[u8], packet: &Packet) -> Match {
    let matches = match (name, revision) {
        ("comment", _) => Some(Match::Yes),
        ("conntrack", 2 | 3) => conntrack(info, packet),
        ("state", 0) => info
            .first_chunk()
            .map(|states| has_state(packet, u32::from_ne_bytes(*states) as u16)),
        ("tcp", 0) => tcp(info, packet),
        ("udp", 0) => info.get(8).and_then(|inverted| ports(info, *inverted, packet)),
        ("multiport", 1) => multiport(info, packet),
        _ => None,
    };
    matches.unwrap_or(Match::Maybe)
}

fn read_u16(info: &[u8], offset: usize) -> Option<u16> {
    info.get(offset..)?.first_chunk().copied().map(u16::from_ne_bytes)
}

/// Evaluates a `conntrack` match. `info` is a `struct xt_conntrack_mtinfo2`, or its revision 3, which begins with the
/// same fields.
fn conntrack(info: &[u8], packet: &Packet) -> Option<Match> {
    const BY_STATE: u16 = 1;
    /// Records that the rule was written as `-m state`.
    const ALIAS: u16 = 1 << 13;
    let (flags, inverted, states) = (read_u16(info, 146)?, read_u16(info, 148)?, read_u16(info, 150)?);
    let state = has_state(packet, states).inverted_if(inverted & BY_STATE != 0);
    let others = Match::from_option((flags & !(BY_STATE | ALIAS) == 0).then_some(true));
    (flags & BY_STATE != 0).then_some(state.min(others))
}

/// Evaluates a `tcp` match. `info` is a `struct xt_tcp`.
fn tcp(info: &[u8], packet: &Packet) -> Option<Match> {
    let [option, flags, _, inverted] = *info.get(8..)?.first_chunk()?;
    let others = Match::from_option((option == 0 && flags == 0).then_some(true));
    Some(ports(info, inverted, packet)?.min(others))
}

/// Evaluates the source and destination port ranges with which `struct xt_tcp` and `struct xt_udp` begin.
fn ports(info: &[u8], inverted: u8, packet: &Packet) -> Option<Match> {
    let side = |offset, bit: u8, port: Option<u16>| {
        let range = read_u16(info, offset)?..=read_u16(info, offset + 2)?;
        let is_any = (range == (0..=u16::MAX)).then_some(true);
        Some(Match::from_option(is_any.or(port.map(|port| range.contains(&port)))).inverted_if(inverted & bit != 0))
    };
    Some(side(0, 1, packet.from.port)?.min(side(4, 2, packet.to.port)?))
}

/// Evaluates a `multiport` match. `info` is a `struct xt_multiport_v1`.
fn multiport(info: &[u8], packet: &Packet) -> Option<Match> {
    let info: &[u8; 48] = info.first_chunk()?;
    let port = match info[0] {
        0 => packet.from.port?,
        1 => packet.to.port?,
        _ => return None,
    };
    let is_listed = (0..usize::from(info[1]).min(15)).any(|index| {
        let last = index + usize::from(info[32 + index] != 0);
        (read_u16(info, 2 + 2 * index)..=read_u16(info, 2 + 2 * last)).contains(&Some(port))
    });
    Some(Match::from_option(Some(is_listed)).inverted_if(info[47] != 0))
}
