//! Reading of nftables filter tables, including those of iptables-nft (`include/uapi/linux/netfilter/nf_tables.h` in
//! Linux).
//!
//! The tables are read over netlink, so that the host needs neither the program `nft` nor libnftnl.

mod evaluation;

use std::collections::HashMap;
use std::io;

use super::packet::{Hook, Packet};
use super::trace::{BaseChain, Rule, Table};
use crate::links::NAME_PREFIX;
use crate::nat_table::{
    ELEMENT, ELEMENT_DATA, ELEMENT_KEY, FIXED_BYTES, GET_ELEMENTS, GET_RULE, GET_TABLE, RULE_CHAIN, RULE_EXPRESSIONS,
    SET_ELEMENTS, SET_KEY_BYTES, SET_NAME, SUBSYSTEM, TABLE, VALUE,
};
use crate::netlink::{Message, Socket, attribute, number, text};

const GET_CHAIN: u16 = 4;
const GET_SET: u16 = 10;
const TABLE_FLAGS: u16 = 2;
const DORMANT: u32 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_TYPE: u16 = 7;
const ELEMENT_FLAGS: u16 = 3;
const CATCH_ALL: u32 = 2;
const DROP: u32 = 0;
/// The families of tables that see IPv4 packets, by their numbers.
const FAMILIES: [(u8, &str); 2] = [(1, "inet"), (2, "ip")];
/// The table with which firewalld pauses new connections during a reload.
const FIREWALLD_RELOAD_TABLE: &str = "firewalld_policy_drop";

/// Reads the active tables that filter IPv4 packets, except the tables that Proffer agents have created.
pub(super) fn tables(socket: &Socket) -> io::Result<Vec<Table<'_>>> {
    let mut tables = Vec::new();
    for (family, family_name) in FAMILIES {
        for table in list(socket, &request(family, GET_TABLE))? {
            let name = text(attribute(&table, &[TABLE])).unwrap_or_default();
            let is_dormant = number(attribute(&table, &[TABLE_FLAGS])).is_some_and(|flags| flags & DORMANT != 0);
            if !is_dormant && !name.starts_with(NAME_PREFIX) && name != FIREWALLD_RELOAD_TABLE {
                let source = KernelTable { socket, family, name };
                tables.push(source.read(family_name)?);
            }
        }
    }
    Ok(tables)
}

#[derive(Clone)]
struct KernelTable<'a> {
    socket: &'a Socket,
    family: u8,
    name: String,
}

impl<'a> KernelTable<'a> {
    fn read(self, family: &'static str) -> io::Result<Table<'a>> {
        let mut base_chains = Vec::new();
        let mut chains: HashMap<String, Vec<Rule<'a>>> = HashMap::new();
        for chain in self.list(GET_CHAIN)? {
            let name = text(attribute(&chain, &[CHAIN_NAME])).unwrap_or_default();
            base_chains.extend(base_chain(&name, &chain));
            chains.insert(name, Vec::new());
        }
        // Skip the rules of pure NAT tables, which can be very large.
        if !base_chains.is_empty() {
            for rule in self.list(GET_RULE)? {
                let chain = text(attribute(&rule, &[RULE_CHAIN])).unwrap_or_default();
                let source = self.clone();
                chains.entry(chain).or_default().push(Box::new(move |packet: &Packet| {
                    let expressions = attribute(&rule, &[RULE_EXPRESSIONS]).unwrap_or_default();
                    evaluation::evaluate(expressions, packet, &source)
                }));
            }
        }
        Ok(Table {
            family: Some(family),
            name: self.name,
            base_chains,
            chains,
        })
    }

    fn request(&self, kind: u16) -> Message {
        request(self.family, kind).with_text(TABLE, &self.name)
    }

    /// The table's chains or rules.
    fn list(&self, kind: u16) -> io::Result<Vec<Vec<u8>>> {
        let mut all = list(self.socket, &self.request(kind))?;
        all.retain(|object| text(attribute(object, &[TABLE])).as_ref() == Some(&self.name));
        Ok(all)
    }

    fn key_bytes(&self, set: &str) -> Option<usize> {
        let set = self.socket.get(&self.request(GET_SET).with_text(SET_NAME, set)).ok()?;
        number(attribute(set.get(FIXED_BYTES..)?, &[SET_KEY_BYTES])).map(|bytes| bytes as usize)
    }

    /// Looks up a key in the kernel, so that large sets are not copied. Returns the element's data, which is empty
    /// unless the set is a map.
    fn look_up(&self, set: &str, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let get = |fill: &dyn Fn(Message) -> Message| {
            let request = self.request(GET_ELEMENTS).with_text(SET_NAME, set);
            let request = request.with_nested(SET_ELEMENTS, |list| list.with_nested(ELEMENT, fill));
            self.socket.get(&request)
        };
        let found = match get(&|element| element.with_nested(ELEMENT_KEY, |data| data.with(VALUE, key))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                get(&|element| element.with(ELEMENT_FLAGS, &CATCH_ALL.to_be_bytes())).ok()
            }
            found => Some(found?),
        };
        Ok(found.map(|found| {
            let attributes = found.get(FIXED_BYTES..).unwrap_or_default();
            let data = attribute(attributes, &[SET_ELEMENTS, ELEMENT, ELEMENT_DATA]);
            data.unwrap_or_default().to_vec()
        }))
    }
}

fn request(family: u8, kind: u16) -> Message {
    Message::new(SUBSYSTEM << 8 | kind, 0, &[family, 0, 0, 0])
}

/// Runs a dump request, and returns the attributes of each object.
fn list(socket: &Socket, request: &Message) -> io::Result<Vec<Vec<u8>>> {
    let answers = socket.list(request)?;
    let attributes = answers.iter().filter_map(|answer| answer.get(FIXED_BYTES..));
    Ok(attributes.map(<[u8]>::to_vec).collect())
}

fn base_chain(name: &str, chain: &[u8]) -> Option<BaseChain> {
    let hook = match number(attribute(chain, &[CHAIN_HOOK, 1]))? {
        1 => Hook::Input,
        2 => Hook::Forward,
        3 => Hook::Output,
        _ => return None,
    };
    (text(attribute(chain, &[CHAIN_TYPE]))? != "nat").then(|| BaseChain {
        name: name.to_owned(),
        hook,
        accepts_by_policy: number(attribute(chain, &[CHAIN_POLICY])) != Some(DROP),
    })
}
