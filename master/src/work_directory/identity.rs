//! The `identity` file: a master's raft member id, and its cluster once it belongs to one.
//!
//! The file is JSON, and `FORMAT` is its current version. Format 1 supports only a single master, whose member id is 1.
//! The file of a refused master has `FORMAT_REFUSED`, so that releases that do not know the field `refusal` do not start
//! either.
//!
//! The last field, `checksum`, is the CRC-32C of all bytes before its line. Older releases ignore it, and omit it.
//!
//! The JSON field `way` records how a master without a cluster bootstraps. A pin is the fingerprint by which clients
//! recognize a cluster key.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_identity::Pin;
use proffer_proto::internal::registry::Member;
use serde::{Deserialize, Serialize};

use super::{Error, io_error};

const FORMAT: u32 = 2;
const FORMAT_REFUSED: u32 = 3;
/// The text between the checked bytes and the checksum.
const CHECKSUM_PREFIX: &str = ",\n  \"checksum\": ";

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
    /// The evidence of lost data for which this master never starts again.
    pub refusal: Option<String>,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
    /// The checksum, and the fields of newer releases.
    #[serde(flatten, skip_serializing)]
    others: BTreeMap<String, serde::de::IgnoredAny>,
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
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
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
    let text = String::from_utf8(bytes).map_err(|error| corrupt(error.to_string()))?;
    let checked = text.rsplit_once(CHECKSUM_PREFIX).map(|(checked, _)| checked);
    if checked.is_some_and(|checked| with_checksum(checked) != text.trim_end()) {
        return Err(corrupt("checksum mismatch".to_owned()));
    }
    let record: Record = serde_json::from_str(&text).map_err(|error| corrupt(error.to_string()))?;
    if !(1..=FORMAT_REFUSED).contains(&record.format) {
        let format = record.format;
        return Err(invalid(format!(
            "the `identity` file has format {format}, but this version supports only formats 1 to {FORMAT_REFUSED}"
        )));
    }
    // Damage to the checksum's name must not turn the check off.
    if checked.is_none() && !record.others.is_empty() {
        return Err(corrupt("it has an unknown field, and no checksum".to_owned()));
    }
    membership(record)
        .map(Some)
        .ok_or_else(|| corrupt("a field is missing".to_owned()))
}

/// Writes the identity file durably.
pub(super) fn write(directory: &Path, membership: &Membership) -> Result<(), Error> {
    let path = directory.join("identity");
    let text = serde_json::to_string_pretty(&record(membership)).map_err(io::Error::other);
    text.and_then(|text| write_private(&path, with_checksum(text.strip_suffix("\n}").unwrap_or(&text))))
        .map_err(io_error("write", &path))
}

/// Returns true unless an older release wrote the file.
pub(super) fn has_checksum(directory: &Path) -> bool {
    fs::read_to_string(directory.join("identity")).is_ok_and(|text| text.contains(CHECKSUM_PREFIX))
}

/// Completes a JSON object that lacks its closing brace.
fn with_checksum(checked: &str) -> String {
    let checksum = crc32c::crc32c(checked.as_bytes());
    format!("{checked}{CHECKSUM_PREFIX}\"{checksum:08x}\"\n}}")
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
        refusal: record.refusal,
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
            format: if identity.refusal.is_some() {
                FORMAT_REFUSED
            } else {
                FORMAT
            },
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
            refusal: identity.refusal.clone(),
            others: BTreeMap::new(),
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
            refusal: None,
        });
        assert_eq!(reread(&formed), formed);
    }

    const FIXTURES: [&str; 2] = [
        include_str!("../../../tests/fixtures/identity/with-checksum"),
        include_str!("../../../tests/fixtures/identity/refused"),
    ];

    #[test]
    fn the_fixtures_are_read_and_written_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        // Older releases accept formats 1 and 2, and ignore unknown fields.
        for (fixture, format, is_refused) in [(FIXTURES[0], 2, false), (FIXTURES[1], 3, true)] {
            fs::write(&path, fixture).unwrap();
            let membership = read(directory.path()).unwrap().unwrap();
            assert!(matches!(&membership, Membership::Formed(identity) if identity.refusal.is_some() == is_refused));
            write(directory.path(), &membership).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), fixture);
            assert_eq!(record(&membership).format, format);
        }
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let directory = tempfile::tempdir().unwrap();
        for bit in 0..FIXTURES[0].len() * 8 {
            let mut damaged = FIXTURES[0].as_bytes().to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            fs::write(directory.path().join("identity"), damaged).unwrap();
            let error = read(directory.path()).expect_err("the file is damaged").to_string();
            assert!(error.contains("is corrupt"), "bit {bit}: {error}");
        }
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
                r#"{"format":4,"member":1}"#,
                "this version supports only formats 1 to 3",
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
