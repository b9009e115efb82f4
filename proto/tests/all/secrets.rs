//! Checks that `secrets` knows every field that can hold a secret. An unknown one would leak in API responses.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, Kind};

/// The fields that `proffer_proto::secrets` redacts in tasks and executors.
const KNOWN: [&str; 5] = [
    "mesos.v1.Credentials.credentials",
    "mesos.v1.Environment.Variable.secret",
    "mesos.v1.Image.Docker.config",
    "mesos.v1.Image.Docker.credential",
    "mesos.v1.Volume.Source.secret",
];

#[test]
fn every_field_with_a_secret_is_known() {
    let pool = DescriptorPool::decode(proffer_proto::DESCRIPTORS).unwrap();
    let is_secret = |kind: &Kind| match kind {
        Kind::Message(message) => ["mesos.v1.Secret", "mesos.v1.Credential"].contains(&message.full_name()),
        _ => false,
    };
    let fields = pool
        .all_messages()
        .flat_map(|message| message.fields().collect::<Vec<_>>());
    let found: BTreeSet<String> = fields
        .filter(|field| is_secret(&field.kind()))
        .map(|field| field.full_name().to_owned())
        .collect();
    assert_eq!(found, KNOWN.map(str::to_owned).into());
}
