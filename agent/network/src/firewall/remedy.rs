//! Firewall diagnostics: names the firewall that drops container traffic, and the command that allows it.

use super::packet::Hook;
use super::trace::{BaseChain, Table};
use crate::links::NAME_PREFIX;

/// The chain that Docker keeps for the operator's rules.
const DOCKER_USER: &str = "DOCKER-USER";
const SAVE_IPTABLES: &str =
    "to keep the new rules after a reboot, also add them to /etc/iptables/rules.v4 or /etc/sysconfig/iptables";
const SAVE_NFTABLES: &str =
    "to keep the new rules after a reload or a reboot, also add them to the table's file, such as /etc/nftables.conf";

#[derive(Debug)]
pub(super) struct BlockingChain {
    firewall: String,
    hook: Hook,
    commands: Vec<String>,
    /// Advice on saving the new rules, if they would otherwise be lost at a reboot.
    persistence: Option<&'static str>,
}

impl BlockingChain {
    pub(super) fn new(table: &Table<'_>, chain: &BaseChain) -> Self {
        let has_chain = |name: &str| table.chains.contains_key(name);
        let (name, hook) = (&table.name, chain.hook);
        let directions: &[&str] = match hook {
            Hook::Forward => &["in", "out"],
            Hook::Input => &["in"],
            Hook::Output => &["out"],
        };
        let per_direction = |command: &dyn Fn(&str) -> String| directions.iter().map(|side| command(side)).collect();
        let is_iptables = table.family != Some("inet")
            && ["filter", "mangle", "raw", "security"].contains(&name.as_str())
            && ["FORWARD", "INPUT", "OUTPUT"].contains(&chain.name.as_str());
        let (firewall, commands, persistence) = if name == "firewalld" || is_iptables && has_chain("FORWARD_ZONES") {
            let trust = |permanent_flag| {
                format!("firewall-cmd {permanent_flag}--zone=trusted --change-interface={NAME_PREFIX}+")
            };
            ("firewalld".to_owned(), vec![trust("--permanent "), trust("")], None)
        } else if is_iptables && has_chain("ufw-user-input") {
            let route = if hook == Hook::Forward { "route " } else { "" };
            let allow = |side: &str| format!("ufw {route}prepend allow {side} on {NAME_PREFIX}+");
            ("ufw".to_owned(), per_direction(&allow), None)
        } else if is_iptables {
            let program = table.family.map_or("iptables-legacy", |_| "iptables");
            let (firewall, chain) = match hook == Hook::Forward && has_chain(DOCKER_USER) {
                true => ("Docker", DOCKER_USER),
                false => (program, chain.name.as_str()),
            };
            let table = if name == "filter" {
                String::new()
            } else {
                format!("-t {name} ")
            };
            let insert = |side: &str| format!("{program} {table}-I {chain} -{} {NAME_PREFIX}+ -j ACCEPT", &side[..1]);
            (firewall.to_owned(), per_direction(&insert), Some(SAVE_IPTABLES))
        } else {
            let table = format!("{} {name}", table.family.unwrap_or_default());
            let insert = |side: &str| {
                let rule = format!("{table} {} {}ifname \"{NAME_PREFIX}*\" accept", chain.name, &side[..1]);
                format!("nft 'insert rule {}'", rule.replace('\'', r"'\''"))
            };
            (
                format!("nftables, table {table}"),
                per_direction(&insert),
                Some(SAVE_NFTABLES),
            )
        };
        BlockingChain {
            firewall,
            hook,
            commands,
            persistence,
        }
    }
}

/// Formats one line that ends with a single shell command for all blocking chains.
pub(super) fn describe(blocks: &[BlockingChain]) -> Option<String> {
    let causes = distinct(blocks.iter().map(|block| &block.firewall))
        .into_iter()
        .map(|firewall| {
            let chains = blocks.iter().filter(|block| block.firewall == *firewall);
            let mut hooks = distinct(chains.map(|block| block.hook));
            hooks.sort_unstable();
            let packets = hooks.into_iter().map(|hook| match hook {
                Hook::Forward => "forwarded packets of containers",
                Hook::Input => "packets from containers to the host",
                Hook::Output => "packets from the host to containers",
            });
            format!(
                "the firewall ({firewall}) drops {}",
                Vec::from_iter(packets).join(" and ")
            )
        });
    let persistence = distinct(blocks.iter().filter_map(|block| block.persistence));
    let sentences: Vec<String> = causes.chain(persistence.into_iter().map(str::to_owned)).collect();
    let commands = distinct(blocks.iter().flat_map(|block| &block.commands).map(String::as_str));
    (!blocks.is_empty()).then(|| format!("{}; run: {}", sentences.join("; "), commands.join(" && ")))
}

/// Removes duplicates, keeping the order.
fn distinct<T: PartialEq>(all: impl Iterator<Item = T>) -> Vec<T> {
    all.fold(Vec::new(), |mut seen, item| {
        if !seen.contains(&item) {
            seen.push(item);
        }
        seen
    })
}
