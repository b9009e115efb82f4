//! The filter table of iptables-legacy, which netlink does not show. It is read from the output of `iptables-legacy-save`.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use super::packet::{Endpoint, Hook, Packet};
use super::trace::{BaseChain, Match, Rule, Table, Verdict};
use super::xtables;
use crate::subnet::Subnet;

const TABLE: &str = "filter";

/// Reads the table. Returns `None` if it is not in use on this host.
pub(super) fn table() -> io::Result<Option<Table<'static>>> {
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names").unwrap_or_default();
    if !names.lines().any(|name| name == TABLE) {
        return Ok(None);
    }
    let mut save = Command::new("iptables-legacy-save");
    save.args(["-t", TABLE]).stdin(Stdio::null());
    match save.env("PATH", "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin").output() {
        Ok(output) if output.status.success() => Ok(Some(parse(&String::from_utf8_lossy(&output.stdout)))),
        Ok(output) => Err(io::Error::other(format!("iptables-legacy-save: {}", output.status))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn parse(text: &str) -> Table<'static> {
    let mut base_chains = Vec::new();
    let mut chains: HashMap<String, Vec<Rule<'static>>> = HashMap::new();
    for line in text.lines() {
        match &words(line)[..] {
            [name, policy, ..] if name.starts_with(':') => {
                let name = name[1..].to_owned();
                let hook = match name.as_str() {
                    "FORWARD" => Some(Hook::Forward),
                    "INPUT" => Some(Hook::Input),
                    "OUTPUT" => Some(Hook::Output),
                    _ => None,
                };
                base_chains.extend(hook.map(|hook| BaseChain {
                    name: name.clone(),
                    hook,
                    accepts_by_policy: policy != "DROP",
                }));
                chains.insert(name, Vec::new());
            }
            [append, chain, rest @ ..] if append == "-A" => {
                let end = rest.iter().position(|word| word == "-j" || word == "-g");
                let (conditions, action) = rest.split_at(end.unwrap_or(rest.len()));
                let verdict = match action {
                    [flag, target, ..] if flag == "-g" => Verdict::Goto(target.clone()),
                    [_, target, ..] if chains.contains_key(target) => Verdict::Jump(target.clone()),
                    [_, target, ..] => xtables::target(target),
                    _ => Verdict::Continue,
                };
                let conditions = conditions.to_vec();
                let rule = move |packet: &Packet| (matches(&conditions, packet), verdict.clone());
                chains.entry(chain.clone()).or_default().push(Box::new(rule));
            }
            _ => {}
        }
    }
    Table {
        family: None,
        name: TABLE.to_owned(),
        base_chains,
        chains,
    }
}

/// Splits a line at unquoted spaces. Quotes are kept, so that the text of a comment is never parsed as an option.
fn words(line: &str) -> Vec<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let words = line.split(|character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    });
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn matches(conditions: &[String], packet: &Packet) -> Match {
    let (mut all, mut is_inverted) = (Match::Yes, false);
    let mut words = conditions.iter().map(String::as_str).peekable();
    while let Some(option) = words.next() {
        if option != "!" {
            let value = words.next_if(|word| *word != "!" && !word.starts_with('-'));
            let result = condition(option, value.unwrap_or_default(), packet);
            all = all.min(Match::from_option(result).inverted_if(is_inverted));
        }
        is_inverted = option == "!";
    }
    all
}

/// Evaluates one match option. Returns `None` if it is undecidable.
fn condition(option: &str, value: &str, packet: &Packet) -> Option<bool> {
    match option {
        "--comment" => Some(true),
        "-m" => ["comment", "conntrack", "state", "tcp", "udp", "multiport"]
            .contains(&value)
            .then_some(true),
        "-i" => has_interface(&packet.from, value),
        "-o" => has_interface(&packet.to, value),
        "-s" => is_in_subnet(packet.from.address?, value),
        "-d" => is_in_subnet(packet.to.address?, value),
        "-p" => Some(value == packet.protocol.to_string() || value.parse() == Ok(packet.protocol.number())),
        "--sport" | "--sports" => is_in_ports(packet.from.port?, value),
        "--dport" | "--dports" => is_in_ports(packet.to.port?, value),
        "--state" | "--ctstate" => Some(value.split(',').any(|state| match state {
            "NEW" => !packet.is_reply,
            "ESTABLISHED" => packet.is_reply,
            "DNAT" => packet.is_dnat,
            _ => false,
        })),
        _ => None,
    }
}

fn has_interface(endpoint: &Endpoint, pattern: &str) -> Option<bool> {
    let name = &endpoint.interface.as_ref()?.name;
    Some(
        pattern
            .strip_suffix('+')
            .map_or(name == pattern, |prefix| name.starts_with(prefix)),
    )
}

fn is_in_subnet(address: Ipv4Addr, subnet: &str) -> Option<bool> {
    let (first, bits) = subnet.split_once('/')?;
    Some(Subnet::new(first.parse().ok()?, bits.parse().ok()?)?.contains(address))
}

fn is_in_ports(port: u16, ranges: &str) -> Option<bool> {
    ranges.split(',').try_fold(false, |is_listed, range| {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        Some(is_listed || (first.parse().ok()?..=last.parse().ok()?).contains(&port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_sequence_of_words_can_be_parsed_and_traced() {
        let words: Vec<&str> =
            "-A|-A INPUT|-A a|INPUT|a|:a -|: -|!|-j|-g|-j a|-g a|DROP|-i|-s|0.0.0.0/99|--sport|1:|\"|\\|é|\n|\n-A a"
                .split('|')
                .collect();
        let packet = Packet::request(&Endpoint::default(), &Endpoint::default(), false);
        let mut seed = 1u64;
        for _ in 0..2000 {
            let mut text = ":INPUT DROP\n:a -\n-A INPUT".to_owned();
            for _ in 0..30 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                text = text + " " + words[(seed >> 33) as usize % words.len()];
            }
            let table = parse(&text);
            let accepts = !table.drops(&table.base_chains[0], &packet);
            assert!(!accepts || text.contains("-j") || text.contains("-g"), "{text}");
        }
    }
}
