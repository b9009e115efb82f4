//! DNS message handling: parses a query and encodes the response. No I/O.
//!
//! A malformed query gets an error response, or none if it has no usable header. Implements RFC 1035, with 2181
//! (truncation), 2308 (negative answers), 2782 (SRV) and 6891 (EDNS).

use std::net::IpAddr;
use std::str::FromStr as _;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, PushError, RecordSectionBuilder};
use domain::base::opt::{Opt, OptRecord};
use domain::base::{HashCompressor, Message, MessageBuilder, Name, Rtype, Serial, ToName, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv};

use super::zone::{Lookup, QueryType, Record, Zone};
use crate::discovery::View;

/// The size limit of a UDP response with EDNS. It is small enough to avoid IP fragmentation.
const DATAGRAM_BYTES_MAX: u16 = 1_232;

/// The size limit of a UDP response without EDNS.
const DATAGRAM_BYTES: u16 = 512;

/// The bytes of an OPT record without options.
const OPT_BYTES: usize = 11;

/// The transport of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A UDP datagram.
    Udp,
    /// A TCP connection.
    Tcp,
}

/// The buffer of a response.
type Target = HashCompressor<Vec<u8>>;

/// The client's EDNS parameters.
#[derive(Clone, Copy, Debug)]
struct Edns {
    version: u8,
    datagram_bytes: u16,
}

/// Encodes the response to a query, or returns `None` if the query gets no response. `view` has the ready instances of
/// all services, and is `None` until they are known. `random` supplies the numbers for shuffling the records.
pub fn respond(
    query: &[u8],
    transport: Transport,
    zone: &Zone,
    view: Option<&View>,
    random: impl FnMut() -> u64,
) -> Option<Vec<u8>> {
    let message = Message::from_octets(query).ok()?;
    let header = message.header();
    if header.qr() {
        return None;
    }
    if header.opcode() != Opcode::QUERY {
        return Some(header_only(&message, Rcode::NOTIMP));
    }
    let parsed = message.sole_question().ok().zip(edns(&message));
    let Some((question, edns)) = parsed else {
        return Some(header_only(&message, Rcode::FORMERR));
    };
    let limit = match (transport, edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, None) => usize::from(DATAGRAM_BYTES),
        (Transport::Udp, Some(edns)) => usize::from(edns.datagram_bytes.clamp(DATAGRAM_BYTES, DATAGRAM_BYTES_MAX)),
    };
    let reserve = if edns.is_some() { OPT_BYTES } else { 0 };
    let mut builder = MessageBuilder::from_target(HashCompressor::new(Vec::new())).ok()?;
    // The builder's limit is exclusive.
    builder.set_push_limit(limit + 1 - reserve);
    let answer = builder.start_error(&message, Rcode::NOERROR);
    let response = Response {
        zone,
        limit,
        edns,
        transport,
    };
    if edns.is_some_and(|edns| edns.version != 0) {
        return response.finish(answer.additional(), OptRcode::BADVERS);
    }
    let name: Name<Vec<u8>> = question.qname().to_name();
    let labels: Vec<String> = name
        .iter()
        .filter(|label| !label.is_root())
        .map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase())
        .collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let query_type = to_query_type(question.qtype()).filter(|_| matches!(question.qclass(), Class::IN | Class::ANY));
    let Some(query_type) = query_type.filter(|_| zone.contains(&labels)) else {
        return response.finish(answer.additional(), OptRcode::REFUSED);
    };
    let Some(view) = view else {
        return response.finish(answer.additional(), OptRcode::SERVFAIL);
    };
    response.encode(answer, &name, view, &zone.answer(view, &labels, query_type), random)
}

/// Maps the query type. Returns `None` for zone transfers, which are refused.
fn to_query_type(rtype: Rtype) -> Option<QueryType> {
    Some(match rtype {
        Rtype::A => QueryType::A,
        Rtype::AAAA => QueryType::Aaaa,
        Rtype::SRV => QueryType::Srv,
        Rtype::SOA => QueryType::Soa,
        Rtype::NS => QueryType::Ns,
        Rtype::ANY => QueryType::Any,
        Rtype::AXFR | Rtype::IXFR => return None,
        _ => QueryType::Other,
    })
}

/// Encodes a response that has only a header.
fn header_only(message: &Message<&[u8]>, rcode: Rcode) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    let (header, query_header) = (builder.header_mut(), message.header());
    header.set_id(query_header.id());
    header.set_qr(true);
    header.set_opcode(query_header.opcode());
    header.set_rd(query_header.rd());
    header.set_rcode(rcode);
    builder.finish()
}

/// Parses the OPT record. The outer `None` means a malformed message or a second OPT record.
#[allow(clippy::option_option)]
fn edns(message: &Message<&[u8]>) -> Option<Option<Edns>> {
    let mut found = None;
    for record in message.additional().ok()? {
        let record = record.ok()?;
        if record.rtype() != Rtype::OPT {
            continue;
        }
        let record = OptRecord::from_record(record.into_record::<Opt<_>>().ok()??);
        let edns = Edns {
            version: record.version(),
            datagram_bytes: record.udp_payload_size(),
        };
        if found.replace(edns).is_some() {
            return None;
        }
    }
    Some(found)
}

/// The parameters for encoding a response.
struct Response<'z> {
    zone: &'z Zone,
    limit: usize,
    edns: Option<Edns>,
    transport: Transport,
}

impl Response<'_> {
    fn encode(
        &self,
        mut answer: AnswerBuilder<Target>,
        name: &Name<Vec<u8>>,
        view: &View,
        result: &Lookup<'_>,
        mut random: impl FnMut() -> u64,
    ) -> Option<Vec<u8>> {
        answer.header_mut().set_aa(true);
        let records = match result {
            Lookup::Records(records) if !records.is_empty() => records,
            _ => {
                let rcode = match result {
                    Lookup::Records(_) => Rcode::NOERROR,
                    Lookup::NoSuchName | Lookup::OutsideZone => Rcode::NXDOMAIN,
                };
                answer.header_mut().set_rcode(rcode);
                let mut authority = answer.authority();
                let domain = to_name(self.zone.domain())?;
                self.push(&mut authority, &domain, &Record::Soa, view).ok()?;
                return self.finish(authority.additional(), OptRcode::from_rcode(rcode));
            }
        };
        let mut shuffled: Vec<&Record<'_>> = records.iter().collect();
        shuffle(&mut shuffled, &mut random);
        let mut written = 0;
        for record in &shuffled {
            if self.push(&mut answer, name, record, view).is_err() {
                // Truncation tells the client to retry over TCP, so it is pointless on TCP.
                let truncated = self.transport == Transport::Udp;
                answer.header_mut().set_tc(truncated);
                break;
            }
            written += 1;
        }
        let mut additional = answer.additional();
        for record in &shuffled[..written] {
            let pushed = match record {
                Record::Srv(service, instance, _) => {
                    let target = to_name(&self.zone.instance_name(view, service, instance.index))?;
                    self.push_addresses(&mut additional, &target, &instance.addresses, view)
                }
                Record::Ns => {
                    let target = to_name(&self.zone.server_name())?;
                    self.push_addresses(&mut additional, &target, self.zone.servers(), view)
                }
                Record::Soa | Record::Address(_) => Ok(()),
            };
            // Additional records are optional.
            if pushed.is_err() {
                break;
            }
        }
        self.finish(additional, OptRcode::NOERROR)
    }

    fn push_addresses(
        &self,
        section: &mut impl RecordSectionBuilder<Target>,
        name: &Name<Vec<u8>>,
        addresses: &[IpAddr],
        view: &View,
    ) -> Result<(), PushError> {
        let mut records = addresses.iter().copied().map(Record::Address);
        records.try_for_each(|record| self.push(section, name, &record, view))
    }

    fn push(
        &self,
        section: &mut impl RecordSectionBuilder<Target>,
        name: &Name<Vec<u8>>,
        record: &Record<'_>,
        view: &View,
    ) -> Result<(), PushError> {
        let ttl = Ttl::from_secs(self.zone.ttl_seconds());
        let parse_name = |text: &str| to_name(text).ok_or(PushError::ShortBuf);
        match record {
            Record::Address(IpAddr::V4(address)) => section.push((name, ttl, A::new(*address))),
            Record::Address(IpAddr::V6(address)) => section.push((name, ttl, Aaaa::new(*address))),
            Record::Srv(service, instance, port) => {
                // The client may be able to resolve a host name that this server could not.
                let target = match instance.addresses.is_empty() {
                    true => parse_name(&instance.host).unwrap_or_else(|_| Name::root_vec()),
                    false => parse_name(&self.zone.instance_name(view, service, instance.index))?,
                };
                section.push((name, ttl, Srv::new(1, 1, *port, target)))
            }
            Record::Ns => section.push((name, ttl, Ns::new(parse_name(&self.zone.server_name())?))),
            Record::Soa => {
                let soa = Soa::new(
                    parse_name(&self.zone.server_name())?,
                    parse_name(&format!("hostmaster.{}", self.zone.domain()))?,
                    Serial::from(view.index as u32),
                    Ttl::from_secs(60),
                    Ttl::from_secs(10),
                    Ttl::from_secs(600),
                    ttl,
                );
                section.push((name, ttl, soa))
            }
        }
    }

    /// Finishes the message, with an OPT record if the query had one.
    fn finish(&self, mut additional: AdditionalBuilder<Target>, rcode: OptRcode) -> Option<Vec<u8>> {
        additional.header_mut().set_rcode(rcode.rcode());
        if self.edns.is_some() {
            additional.as_builder_mut().set_push_limit(self.limit + 1);
            let result = additional.opt(|opt| {
                opt.set_udp_payload_size(DATAGRAM_BYTES_MAX);
                opt.set_rcode(rcode);
                Ok(())
            });
            result.ok()?;
        }
        Some(additional.finish().into_target())
    }
}

fn to_name(text: &str) -> Option<Name<Vec<u8>>> {
    Name::from_str(text).ok()
}

/// Fisher-Yates shuffle.
fn shuffle<T>(items: &mut [T], random: &mut impl FnMut() -> u64) {
    for last in (1..items.len()).rev() {
        let other = random() % (last as u64 + 1);
        items.swap(last, other as usize);
    }
}

#[cfg(test)]
mod tests;
