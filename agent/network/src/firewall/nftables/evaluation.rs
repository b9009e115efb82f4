//! An interpreter that evaluates one nftables rule on a partially known packet.
//!
//! The numeric attribute types in this file are those of `enum nft_*_attributes` in Linux's `nf_tables.h`, which has
//! one enum for each kind of expression.

use std::cmp::Ordering;

use super::KernelTable;
use crate::firewall::packet::{Endpoint, Packet};
use crate::firewall::trace::{Match, Verdict};
use crate::firewall::xtables;
use crate::nat_table::VALUE;
use crate::netlink::{Attributes, attribute, number, text};
use crate::ports::Protocol;

/// The verdict register.
const VERDICT: u32 = 0;
/// `NFTA_DATA_VERDICT`
const DATA_VERDICT: u16 = 2;
/// `sizeof(struct nft_regs)`
const REGISTER_BYTES: usize = 80;
/// `IFNAMSIZ`: the longest value that `meta` or `ct` load.
const NAME_BYTES: usize = 16;

/// Register contents. `None` is an unknown byte.
type Bytes = Vec<Option<u8>>;

/// Returns whether the rule matches, and its verdict.
pub(super) fn evaluate(expressions: &[u8], packet: &Packet, table: &KernelTable<'_>) -> (Match, Verdict) {
    let mut rule = Evaluation {
        packet,
        table,
        registers: [None; REGISTER_BYTES],
        verdict: Verdict::Continue,
    };
    let mut matches = Match::Yes;
    for (_, expression) in Attributes(expressions) {
        let name = text(attribute(expression, &[1])).unwrap_or_default();
        let data = Expression(attribute(expression, &[2]).unwrap_or_default());
        matches = matches.min(rule.step(&name, data).unwrap_or_else(|| {
            rule.registers.fill(None);
            Match::Maybe
        }));
        if matches == Match::No || rule.verdict != Verdict::Continue {
            break;
        }
    }
    (matches, rule.verdict)
}

/// The attributes of an expression.
#[derive(Clone, Copy)]
struct Expression<'a>(&'a [u8]);

impl<'a> Expression<'a> {
    fn number(self, kind: u16) -> Option<u32> {
        number(attribute(self.0, &[kind]))
    }

    fn text(self, kind: u16) -> Option<String> {
        text(attribute(self.0, &[kind]))
    }

    fn value(self, kind: u16) -> Option<&'a [u8]> {
        attribute(self.0, &[kind, VALUE])
    }
}

struct Evaluation<'a> {
    packet: &'a Packet,
    table: &'a KernelTable<'a>,
    registers: [Option<u8>; REGISTER_BYTES],
    verdict: Verdict,
}

impl Evaluation<'_> {
    /// Evaluates one expression. Returns `None` if it is unsupported.
    fn step(&mut self, name: &str, data: Expression<'_>) -> Option<Match> {
        match name {
            "counter" | "log" => Some(Match::Yes),
            "meta" => self.store(data.number(1)?, meta(self.packet, data.number(2)?)),
            "ct" => self.store(data.number(1)?, conntrack(self.packet, data.number(2)?)),
            "payload" => {
                let header = header(self.packet, data.number(2)?)
                    .into_iter()
                    .chain(std::iter::repeat(None));
                let (offset, length) = (data.number(3)? as usize, data.number(4)? as usize);
                self.store(data.number(1)?, header.skip(offset).take(length).collect())
            }
            "bitwise" => self.bitwise(data),
            "cmp" => self.compare(data),
            "range" => {
                let (first, last) = (data.value(3)?, data.value(4)?);
                let value = self.known(data.number(1)?, first.len())?;
                Some(Match::from_option(Some((first..=last).contains(&&value[..]))).inverted_if(data.number(2)? != 0))
            }
            "lookup" => self.look_up(data),
            "immediate" => self.assign(data.number(1)?, attribute(data.0, &[2])?),
            "match" => {
                let info = attribute(data.0, &[3])?;
                Some(xtables::matches(&data.text(1)?, data.number(2)?, info, self.packet))
            }
            "target" => self.set_verdict(xtables::target(&data.text(1)?)),
            "reject" => self.set_verdict(Verdict::Drop),
            // A userspace queue or a SYN proxy may accept the packet, so it does not count as dropped.
            "queue" | "synproxy" => self.set_verdict(Verdict::Accept),
            _ => None,
        }
    }

    fn set_verdict(&mut self, verdict: Verdict) -> Option<Match> {
        self.verdict = verdict;
        Some(Match::Yes)
    }

    /// Registers 1 to 4 have 16 bytes. Registers from 8 on have 4 bytes, and overlay them.
    fn register(&mut self, register: u32, length: usize) -> Option<&mut [Option<u8>]> {
        let register = register as usize;
        let start = if register <= 4 {
            register * 16
        } else {
            (register - 4) * 4
        };
        self.registers.get_mut(start..)?.get_mut(..length)
    }

    fn known(&mut self, register: u32, length: usize) -> Option<Vec<u8>> {
        self.register(register, length)?.iter().copied().collect()
    }

    fn store(&mut self, register: u32, mut bytes: Bytes) -> Option<Match> {
        bytes.resize(bytes.len().next_multiple_of(4), Some(0));
        self.register(register, bytes.len())?.copy_from_slice(&bytes);
        Some(Match::Yes)
    }

    /// Stores an `NFTA_DATA_*`, which is a value or a verdict.
    fn assign(&mut self, register: u32, data: &[u8]) -> Option<Match> {
        if register != VERDICT {
            return self.store(register, known(attribute(data, &[VALUE])?));
        }
        let verdict = Expression(attribute(data, &[DATA_VERDICT])?);
        self.set_verdict(match verdict.number(1)? as i32 {
            0 => Verdict::Drop,
            -2 | -1 => Verdict::Continue,
            -3 => Verdict::Jump(verdict.text(2)?),
            -4 => Verdict::Goto(verdict.text(2)?),
            -5 => Verdict::Return,
            _ => Verdict::Accept,
        })
    }

    /// Supports only the mask-and-xor form, not shifts.
    fn bitwise(&mut self, data: Expression<'_>) -> Option<Match> {
        let (mask, xor) = (data.value(4)?, data.value(5)?);
        let bytes = self.register(data.number(1)?, mask.len())?.iter().zip(mask).zip(xor);
        let bytes = bytes.map(|((byte, mask), xor)| Some(byte.or((*mask == 0).then_some(0))? & mask ^ xor));
        let bytes = bytes.collect();
        self.store(data.number(2)?, bytes)
    }

    fn compare(&mut self, data: Expression<'_>) -> Option<Match> {
        let (register, operator, value) = (data.number(1)?, data.number(2)?, data.value(3)?);
        let predicate = [
            Ordering::is_eq,
            Ordering::is_ne,
            Ordering::is_lt,
            Ordering::is_le,
            Ordering::is_gt,
            Ordering::is_ge,
        ];
        let predicate = predicate.get(operator as usize)?;
        let actual = self.known(register, value.len());
        Some(Match::from_option(
            actual.map(|actual| predicate(actual[..].cmp(value))),
        ))
    }

    fn look_up(&mut self, data: Expression<'_>) -> Option<Match> {
        let (set, register, destination) = (data.text(1)?, data.number(2)?, data.number(3));
        let key = self
            .table
            .key_bytes(&set)
            .and_then(|length| self.known(register, length));
        let Some(found) = key.and_then(|key| self.table.look_up(&set, &key).ok()) else {
            if destination == Some(VERDICT) {
                self.verdict = Verdict::Accept;
            }
            return None;
        };
        match (found, destination) {
            (Some(element), Some(destination)) => self.assign(destination, &element),
            (found, _) => {
                Some(Match::from_option(Some(found.is_some())).inverted_if(data.number(5).unwrap_or(0) & 1 != 0))
            }
        }
    }
}

fn known(bytes: &[u8]) -> Bytes {
    bytes.iter().copied().map(Some).collect()
}

fn field<const N: usize>(bytes: Option<[u8; N]>) -> Bytes {
    bytes.map_or_else(|| vec![None; N], |bytes| known(&bytes))
}

/// `enum nft_meta_keys`
fn meta(packet: &Packet, key: u32) -> Bytes {
    let index = |side: &Endpoint| field(side.interface.as_ref().map(|link| link.index.to_ne_bytes()));
    let name = |side: &Endpoint| {
        let name = side.interface.as_ref().map(|link| link.name.as_bytes());
        field::<NAME_BYTES>(name.map(|name| std::array::from_fn(|at| name.get(at).copied().unwrap_or(0))))
    };
    match key {
        // `ETH_P_IP`
        1 => known(&[8, 0]),
        4 => index(&packet.from),
        5 => index(&packet.to),
        6 => name(&packet.from),
        7 => name(&packet.to),
        // `NFPROTO_IPV4`
        15 => known(&[2]),
        16 => known(&[packet.protocol.number()]),
        _ => field::<NAME_BYTES>(None),
    }
}

/// `enum nft_ct_keys`
fn conntrack(packet: &Packet, key: u32) -> Bytes {
    /// `IPS_*`
    const SEEN_REPLY_AND_CONFIRMED: u32 = 1 << 1 | 1 << 3;
    const DESTINATION_NAT: u32 = 1 << 5;
    match key {
        0 => known(&u32::from(packet.state()).to_ne_bytes()),
        1 => known(&[packet.is_reply.into()]),
        2 => {
            let replied = if packet.is_reply { SEEN_REPLY_AND_CONFIRMED } else { 0 };
            let translated = if packet.is_dnat { DESTINATION_NAT } else { 0 };
            known(&(replied | translated).to_ne_bytes())
        }
        _ => field::<NAME_BYTES>(None),
    }
}

/// The beginning of the network or the transport header: `enum nft_payload_bases`.
fn header(packet: &Packet, base: u32) -> Bytes {
    const SYN: u8 = 0x02;
    const ACK: u8 = 0x10;
    let address = |side: &Endpoint| field(side.address.map(|address| address.octets()));
    let port = |side: &Endpoint| field(side.port.map(u16::to_be_bytes));
    let (from, to) = (&packet.from, &packet.to);
    match base {
        1 => {
            let protocol = known(&[packet.protocol.number()]);
            [vec![None; 9], protocol, vec![None; 2], address(from), address(to)].concat()
        }
        2 => {
            let flags = (packet.protocol == Protocol::Tcp).then_some(if packet.is_reply { SYN | ACK } else { SYN });
            [port(from), port(to), vec![None; 9], vec![flags]].concat()
        }
        _ => Vec::new(),
    }
}
