//! Brokers with an authorizer, and a user who has only the permissions that the manual lists.

use proffer_test_kafka::{Builder, Kafka, wait_for};

use super::security::Certificates;
use super::transactions::{open, settled, stage};
use super::{committed, copy, numbered};

const LOGIN: [(&str, &str); 3] = [
    ("sasl", "scram-sha-256"),
    ("sasl.user", "ada"),
    ("sasl.password", "swordfish"),
];

#[test]
#[ignore = "run by .ci/run kafka"]
fn the_documented_permissions_suffice_in_kafka_3() {
    let Some((kafka, certificates)) = start(Kafka::builder().kafka_3()) else {
        return;
    };
    check(&kafka, &certificates, "old");
}

#[test]
#[ignore = "run by .ci/run kafka"]
fn the_documented_permissions_suffice_in_kafka_4() {
    let Some((kafka, certificates)) = start(Kafka::builder()) else {
        return;
    };
    for version in [2, 1] {
        kafka.set_transaction_version(version);
        check(&kafka, &certificates, &format!("version{version}"));
    }
}

fn start(builder: Builder) -> Option<(Kafka, Certificates)> {
    let certificates = Certificates::new()?;
    let kafka = certificates
        .configure(builder)
        .property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .property("super.users", "User:ANONYMOUS")
        .start()?;
    kafka.create_topic("in", 1);
    kafka.produce("in", numbered(7..8));
    for user in ["ada", "CN=client"] {
        kafka.allow(user, "READ", "TOPIC", "in");
        kafka.allow(user, "READ", "GROUP", "out");
        kafka.allow(user, "WRITE", "TOPIC", "out");
        kafka.allow(user, "WRITE", "TRANSACTIONAL_ID", "proffer");
    }
    Some((kafka, certificates))
}

fn check(kafka: &Kafka, certificates: &Certificates, name: &str) {
    let topic = &format!("out-{name}");
    kafka.create_topic(topic, 2);
    let [login, own, mutual] = ["login", "own", "mutual"].map(|listener| kafka.listener(listener));
    let [root_file, own_file, client_file] = ["root.crt", "own.crt", "client.pem"].map(|file| certificates.path(file));
    let login = [&LOGIN[..], &[("brokers", &*login)]].concat();
    let own = [
        &LOGIN[..],
        &[("brokers", &*own), ("tls", "true"), ("tls.ca", &*own_file)],
    ]
    .concat();
    let mutual = vec![
        ("brokers", &*mutual),
        ("tls", "true"),
        ("tls.ca", &*root_file),
        ("tls.certificate", &*client_file),
        ("tls.key", &*client_file),
    ];
    let copy_with = |connection: &[(&str, &str)], option: (&str, &str)| {
        let source = [connection, &[("topic", "in"), ("group", topic.as_str())]].concat();
        copy(
            kafka,
            &source,
            &[connection, &[("topic", topic.as_str()), option]].concat(),
        )
    };

    for connection in [&login, &own, &mutual] {
        copy_with(connection, ("guarantee", "exactly-once")).unwrap();
    }
    copy_with(&login, ("guarantee", "at-least-once")).unwrap();
    wait_for("the group's offset", || {
        (kafka.group_offsets(topic).get("in/0") == Some(&1)).then_some(())
    });
    let error = copy_with(&login, ("transactional_id", name)).unwrap_err().to_string();
    assert!(
        error.contains("allow the user to write with transactional ids"),
        "{error}"
    );
    kafka.allow("ada", "WRITE", "TRANSACTIONAL_ID", name);
    copy_with(&login, ("transactional_id", name)).unwrap();

    // A restart commits the transaction of the snapshot, and finds and aborts the other.
    let mut first = open(kafka, topic, 1, &login);
    let handle = stage(&mut *first, &[8]);
    stage(&mut *first, &[100]);
    let mut second = open(kafka, topic, 2, &login);
    settled(|| second.commit(&handle)).unwrap();
    settled(|| second.sweep()).unwrap();
    assert_eq!(committed(kafka, topic), [7, 7, 7, 7, 7, 8]);
}
