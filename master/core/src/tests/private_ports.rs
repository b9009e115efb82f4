//! The distribution of private ports. An agent enforces them if it registers with `host=NAME`.

use proffer_proto::internal::{link, private_ports};
use proffer_proto::v1;

use super::{Words, World, check};

pub(super) fn attributes(words: &Words<'_>) -> Vec<v1::Attribute> {
    Vec::from_iter(words.options.get("host").map(|host| v1::Attribute {
        name: private_ports::ATTRIBUTE.to_owned(),
        r#type: v1::value::Type::Set.into(),
        set: Some(v1::value::Set {
            item: vec![(*host).to_owned()],
        }),
        ..v1::Attribute::default()
    }))
}

impl World {
    pub(super) fn ports_report(&self, who: &str, words: &Words<'_>) -> link::PrivatePortsReport {
        let number = |key| {
            words
                .list_of(key)
                .next()
                .map(|text| text.parse::<u64>().expect("a number"))
        };
        let port = |port| link::PrivatePort {
            port: port as u32,
            ..link::PrivatePort::default()
        };
        link::PrivatePortsReport {
            table: number("version").map(|version| link::PortTable {
                version,
                addresses: vec![who.to_owned()],
                ports: Vec::from_iter(number("port").map(port)),
            }),
            applied: number("applied").unwrap_or(0),
            known_agents: words.list_of("known").map(|agent| self.id(agent)).collect(),
        }
    }

    pub(super) fn ports_update_text(&self, update: &link::PrivatePortsUpdate) -> String {
        let mut words = vec!["ports".to_owned()];
        words.extend(update.sequence.map(|sequence| format!("#{sequence}")));
        words.extend(update.shares_host.then(|| "shared".to_owned()));
        for table in &update.tables {
            words.push(format!("{}:{}", self.name(&table.agent_id), table.table.ports.len()));
        }
        words.extend(update.version.map(|version| format!("v{version}")));
        words.extend(
            update
                .peers
                .iter()
                .map(|peer| format!("{}={:?}", peer.host, peer.state())),
        );
        words.join(" ")
    }
}

#[test]
fn a_host_is_confirmed_once_all_its_agents_have_applied_a_table() {
    check(
        "> 0ms a1 registers cpus:1 host=h1
           propose admit a1
           a1 <- registered as m1-A0001
           a1 <- ports #0
         > 0ms a2 registers cpus:1 host=h2
           propose admit a2
           a2 <- registered as m1-A0002
           a2 <- ports #0
         > 0ms a3 registers cpus:1 host=h2
           propose admit a3
           a3 <- registered as m1-A0003
           a2 <- ports shared
           a3 <- ports #0 shared
         > 1ms a1 reports version=5 port=80
         > 21ms tick
           a1 <- ports #1
           a2 <- ports #1 shared a1:1
           a3 <- ports #1 shared a1:1
           a1 <- ports v5 h1=Listed h2=Listed
         > 22ms a2 reports applied=1
         > 42ms tick
         > 43ms a3 reports applied=1
         > 63ms tick
           a1 <- ports v5 h2=Confirmed
         > 64ms a1 reports version=6
         > 84ms tick
           a1 <- ports #1
           a2 <- ports #1 shared a1:0
           a3 <- ports #1 shared a1:0",
    );
}

#[test]
fn a_stored_table_is_removed_only_once_its_owner_has_withdrawn_it() {
    check(
        "> 0ms a1 registers cpus:1 host=h1
           propose admit a1
           a1 <- registered as m1-A0001
           a1 <- ports #0
         > 0ms a2 registers cpus:1 host=h2
           propose admit a2
           a2 <- registered as m1-A0002
           a2 <- ports #0
         > 1ms a2 reports version=1 known=a1+gone
           a2 <- ports gone:0
         > 2ms a1 reports version=9
         > 22ms tick
           a1 <- ports #0
           a2 <- ports #0 a1:0",
    );
}
