//! The `identity` file: a master's raft member id, and its cluster once it belongs to one.
//!
//! The file is JSON, and `FORMAT` is its current version. Format 1 supports only a single master, whose member id is 1.
//!
//! The JSON field `way` records how a master without a cluster bootstraps. A pin is the fingerprint by which clients
//! recognize a cluster key.

use std::fs;
use std::io;
use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_identity::Pin;
use proffer_proto::internal::registry::Member;
use serde::{Deserialize, Serialize};

use super::{Error, io_error};

const FORMAT: u32 = 2;

/// The membership recorded in a work directory.
#[derive(Debug, Clone, PartialEq)]
pub enum Membership {
    /// The master has no cluster yet.
    Unformed(Unformed),
    /// The master belongs to a cluster, permanently.
    Formed(Identity),
}

/// A master that has no cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unformed {
    /// Its member id, which peers may already know.
    pub member: u64,
    pub method: BootstrapMethod,
}

/// The method by which a master finds its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BootstrapMethod {
    /// It forms a new one with its peers.
    Peers,
    /// It joins an existing one.
    Join,
}

/// A master's identity, which lasts as long as its work directory.
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    /// The cluster's random id.
    pub cluster_id: String,
    /// The cluster's display name.
    pub cluster: String,
    /// The master's id in the group.
    pub member: u64,
    /// The initial members of the group, if this master formed it together with others. Otherwise empty.
    pub founders: Vec<Member>,
    /// The pin of `cluster.key`, once the master has used one. From then on its agents require that key.
    pub pin: Option<Pin>,
}

/// The file's JSON format.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    format: u32,
    member: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    way: Option<BootstrapMethod>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    founders: Vec<Founder>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pin: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Founder {
    id: u64,
    address: String,
    level: u32,
    version: String,
}

/// Generates a random member id that is above 1 and fits in an `i64`.
pub(super) fn generate_member_id() -> u64 {
    (uuid::Uuid::new_v4().as_u64_pair().1 >> 1).max(2)
}

/// Reads the identity file, if it exists.
pub(super) fn read(directory: &Path) -> Result<Option<Membership>, Error> {
    let path = directory.join("identity");
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let invalid = |problem| Error::Invalid {
        path: directory.to_path_buf(),
        problem,
    };
    let corrupt = |reason: String| {
        invalid(format!(
            "its `identity` file is corrupt ({reason}). {}",
            crate::log::ADVICE
        ))
    };
    let record: Record = serde_json::from_slice(&text).map_err(|error| corrupt(error.to_string()))?;
    if !(1..=FORMAT).contains(&record.format) {
        let format = record.format;
        return Err(invalid(format!(
            "the `identity` file has format {format}, but this version supports only formats 1 to {FORMAT}"
        )));
    }
    membership(record)
        .map(Some)
        .ok_or_else(|| corrupt("a field is missing".to_owned()))
}

/// Writes the identity file durably.
pub(super) fn write(directory: &Path, membership: &Membership) -> Result<(), Error> {
    let path = directory.join("identity");
    let text = serde_json::to_vec_pretty(&record(membership)).map_err(io::Error::other);
    text.and_then(|text| write_private(&path, &text))
        .map_err(io_error("write", &path))
}

fn membership(record: Record) -> Option<Membership> {
    let member = record.member;
    if let Some(method) = record.way {
        return Some(Membership::Unformed(Unformed { member, method }));
    }
    let founders = record.founders.into_iter().map(|founder| Member {
        id: founder.id,
        address: founder.address,
        level: founder.level,
        version: founder.version,
    });
    Some(Membership::Formed(Identity {
        cluster_id: record.cluster_id?,
        cluster: record.cluster?,
        member,
        founders: founders.collect(),
        pin: match record.pin {
            Some(pin) => Some(pin.parse().ok()?),
            None => None,
        },
    }))
}

fn record(membership: &Membership) -> Record {
    match membership {
        Membership::Unformed(unformed) => Record {
            format: FORMAT,
            member: unformed.member,
            way: Some(unformed.method),
            ..Record::default()
        },
        Membership::Formed(identity) => Record {
            format: FORMAT,
            member: identity.member,
            way: None,
            cluster_id: Some(identity.cluster_id.clone()),
            cluster: Some(identity.cluster.clone()),
            founders: identity
                .founders
                .iter()
                .map(|member| Founder {
                    id: member.id,
                    address: member.address.clone(),
                    level: member.level,
                    version: member.version.clone(),
                })
                .collect(),
            pin: identity.pin.map(|pin| pin.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reread(membership: &Membership) -> Membership {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), membership).unwrap();
        read(directory.path()).unwrap().unwrap()
    }

    #[test]
    fn what_is_written_is_read() {
        let unformed = Membership::Unformed(Unformed {
            member: generate_member_id(),
            method: BootstrapMethod::Join,
        });
        assert_eq!(reread(&unformed), unformed);
        let formed = Membership::Formed(Identity {
            cluster_id: "c".to_owned(),
            cluster: "blue".to_owned(),
            member: u64::MAX >> 1,
            founders: vec![Member {
                id: 7,
                address: "a:1".to_owned(),
                level: 2,
                version: "0".to_owned(),
            }],
            pin: Some(proffer_identity::Authority::generate().pin()),
        });
        assert_eq!(reread(&formed), formed);
    }

    #[test]
    fn the_first_format_is_a_group_of_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        std::fs::write(&path, r#"{"format":1,"cluster_id":"c","cluster":"blue","member":1}"#).unwrap();
        let Some(Membership::Formed(identity)) = read(directory.path()).unwrap() else {
            panic!("it is formed");
        };
        assert_eq!((identity.member, identity.cluster_id.as_str()), (1, "c"));
        for (text, problem) in [
            (
                r#"{"format":3,"member":1}"#,
                "this version supports only formats 1 to 2",
            ),
            (r#"{"format":2,"member":1}"#, "a field is missing"),
            (r#"{"format":2,"#, "is corrupt"),
        ] {
            std::fs::write(&path, text).unwrap();
            let refused = read(directory.path()).unwrap_err().to_string();
            assert!(refused.contains(problem), "{refused}");
        }
    }
}
