//! The effect of the options of Kafka and its schema registry on a whole job.

use krafka::Record;

use super::broker::Kafka;
use crate::options::harness::{Job, Observed, check, read, read_while, wait, write};
use crate::script_updates::job::Job as UpdatedJob;

fn connection(kafka: &Kafka) -> String {
    format!("connector = 'kafka', brokers = '{}'", kafka.broker.bootstrap_servers())
}

/// A broker whose topic `in` has the records 1 and 2, at as many seconds after 1970.
fn with_records() -> Kafka {
    let kafka = Kafka::start(&[("in", 1), ("out", 1)]);
    kafka.write([1, 2].map(|n| Record::new("in", n.to_string()).timestamp(n * 1_000)));
    kafka
}

fn produce(options: &str, observe: impl Fn(&Kafka) -> String) -> Observed {
    let kafka = Kafka::start(&[("out", 1)]);
    write("n AS k_n, 7 AS a", &format!("{} {options}", connection(&kafka))).map(|()| observe(&kafka))
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_options_of_a_kafka_source_select_its_records() {
    let kafka = with_records();
    let job = |options: &str| {
        read(
            "n INT",
            &format!("connector = 'kafka', format = 'csv', end = 'latest' {options}"),
        )
    };
    let brokers = format!("brokers = '{}'", kafka.broker.bootstrap_servers());
    check("kafka/brokers", &brokers, "1 2", |option| {
        job(&format!(", topic = 'in' {option}"))
    });
    let job = |option: &str| job(&format!(", {brokers} {option}"));
    check("kafka_source/topic", "topic = 'in'", "1 2", job);
    check("kafka_source/topic_pattern", "topic_pattern = 'i.'", "1 2", job);

    let job = |option: &str| job(&format!(", topic = 'in' {option}"));
    check("kafka_source/start", "start = 'latest'", "", job);
    check("kafka_source/start", "start = '1970-01-01T00:00:02Z'", "2", job);
    check("kafka/client_id", "client_id = 'shop'", "shop", |option| {
        job(option).map(|_| kafka.broker.requests().pop().unwrap().client_id.unwrap())
    });

    kafka.broker.require_sasl_plain("ada", "sesame");
    let login = "sasl = 'plain', sasl.user = 'ada', sasl.password = 'sesame'";
    check("kafka/sasl kafka/sasl.user kafka/sasl.password", login, "1 2", job);
}

#[test]
fn a_job_that_ends_commits_its_last_offsets() {
    let kafka = with_records();
    for group in ["a", "b", "c", "d"] {
        let options = format!("format = 'csv', topic = 'in', end = 'latest', group = '{group}'");
        let rows = read("n INT", &format!("{}, {options}", connection(&kafka)));
        assert_eq!(rows.unwrap(), "1 2");
        assert_eq!(wait("the offset", || kafka.broker.committed_offset(group, "in", 0)), 2);
    }
}

#[test]
fn a_job_commits_its_offsets_to_the_group_and_discovers_topics() {
    let kafka = with_records();
    let options = "format = 'csv', topic_pattern = 'in.*', group = 'lag', look_ms = 20";
    let rows = read_while("n INT", &format!("{}, {options}", connection(&kafka)), |job| {
        wait("the offset", || {
            kafka
                .broker
                .committed_offset("lag", "in", 0)
                .filter(|offset| *offset == 2)
        });
        // At the default interval, these discoveries would exceed the timeout of the wait.
        let mut topics = 0;
        wait("eight new topics", || {
            if topics == 0 || kafka.broker.committed_offset("lag", &format!("in{topics}"), 0) == Some(1) {
                topics += 1;
                kafka.broker.create_topic(&format!("in{topics}"), 1);
                kafka.write([Record::new(format!("in{topics}"), "3")]);
            }
            (topics > 8).then_some(())
        });
        job.drain()
    });
    assert_eq!(rows.unwrap(), format!("1 2{}", " 3".repeat(9)));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn only_read_uncommitted_sees_an_open_transaction() {
    let kafka = Kafka::start(&[("out", 1)]);
    let topic = format!("{}, topic = 'out', format = 'csv'", connection(&kafka));
    kafka.broker.hold_transaction_markers(true);
    let script = format!(
        "CREATE SOURCE s (n INT) WITH (connector = 'generator', kind = 'sequence', rows = 1);
         CREATE SINK o WITH ({topic}) AS SELECT n FROM s"
    );
    let _writer = Job::start(&script, 1).unwrap();
    wait("the transaction", || kafka.is_held_back("out").then_some(()));
    check(
        "kafka_source/isolation",
        "isolation = 'read_uncommitted'",
        "0",
        |option| read("n INT", &format!("{topic}, end = 'latest' {option}")),
    );
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_changed_start_needs_consent_and_then_applies() {
    let kafka = with_records();
    let topic = format!("{}, format = 'csv', topic", connection(&kafka));
    let script = |start: &str| {
        format!(
            "CREATE SOURCE s (n INT) WITH ({topic} = 'in', start = '{start}');
         CREATE SINK o WITH ({topic} = 'out') AS SELECT n FROM s"
        )
    };
    let written = || String::from_iter(kafka.committed("out").iter().filter_map(|record| record.value_str()));
    let mut job = UpdatedJob::new();
    job.start(&script("2000"), 1);
    job.wait_for(&"2".to_owned(), written);
    assert!(job.refusal(&script("earliest")).contains("`start` has changed"));
    job.resume.allow_state_loss = true;
    job.start(&script("earliest"), 1);
    job.wait_for(&"212".to_owned(), written);

    job.kill();
    kafka.write([Record::new("in", "3")]);
    job.start(&script("latest").replace("start =", "group = 'g', start ="), 1);
    // A snapshot may precede the lookup of the latest offset.
    job.wait_for(&Some(3), || kafka.broker.committed_offset("g", "in", 0));
    job.wait_for(&"212".to_owned(), written);
    kafka.write([Record::new("in", "4")]);
    job.wait_for(&"2124".to_owned(), written);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_options_of_a_kafka_sink_shape_its_records() {
    let first = |kafka: &Kafka| {
        let record = kafka.committed("out").remove(0);
        format!("{} {}", record.key_str().unwrap_or("-"), record.value_str().unwrap())
    };
    // Each case adds its option to the earlier ones.
    let mut options = ", format = 'csv'".to_owned();
    for (id, option, expected) in [
        ("kafka_sink/topic", "topic = 'out'", "- 0,7"),
        ("kafka/key", "key = 'k_n'", "0 0,7"),
        ("kafka/key_format", "key_format = 'json'", r#"{"k_n":0} 0,7"#),
        ("kafka/key_prefix", "key_prefix = 'k_'", r#"{"n":0} 0,7"#),
        ("kafka/value_columns", "value_columns = 'except_key'", r#"{"n":0} 7"#),
    ] {
        check(id, option, expected, |option| {
            produce(&format!("{options} {option}"), first)
        });
        options += &format!(", {option}");
    }

    let prefix = |kafka: &Kafka| {
        let id = kafka
            .broker
            .with_state(|state| state.transactions.keys().next().cloned());
        id.unwrap_or_default().chars().take(4).collect()
    };
    let job = |option: &str| produce(&format!("{options} {option}"), prefix);
    check("kafka_sink/transactional_id", "transactional_id = 'shop'", "shop", job);
    check("kafka_sink/guarantee", "guarantee = 'at-least-once'", "", job);

    // The codec is in the lowest bits of a record batch's attributes.
    let codec = |kafka: &Kafka| {
        kafka
            .broker
            .with_state(|state| state.topics["out"].partitions[0].log[0][22] & 7)
            .to_string()
    };
    for (name, number) in [("gzip", "1"), ("snappy", "2"), ("lz4", "3"), ("zstd", "4")] {
        check(
            "kafka_sink/compression",
            &format!("compression = '{name}'"),
            number,
            |option| produce(&format!("{options} {option}"), codec),
        );
    }
}

#[cfg(feature = "avro")]
#[test]
#[ignore = "run by .ci/run engine"]
fn the_options_of_a_registry_shape_its_requests() {
    use crate::options::server::{Server, mutual_tls};

    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    let server = Server::start(200, r#"{"id":1}"#, Some(mutual_tls(directory.path())));
    let registry = format!(
        "registry = '{}', registry.tls.ca = '{root}/ca', registry.tls.certificate = '{root}/client', \
         registry.tls.key = '{root}/client'",
        server.url
    );
    let mut options = ", topic = 'out', format = 'avro'".to_owned();
    #[rustfmt::skip]
    let cases = [
        ("registry/registry registry/registry.tls.ca registry/registry.tls.certificate registry/registry.tls.key",
         &*registry, "POST /subjects/out-value/versions HTTP/1.1"),
        ("registry/registry.subject", "registry.subject = 'a'", "POST /subjects/a/versions HTTP/1.1"),
        ("registry/registry.register", "registry.register = false", "POST /subjects/a HTTP/1.1"),
        ("registry/registry.user registry/registry.password", "registry.user = 'a', registry.password = 'b'",
         "authorization: Basic YTpi"),
    ];
    for (ids, option, expected) in cases {
        check(ids, option, expected, |option| {
            produce(&format!("{options} {option}"), |_| server.take_line(&expected[..4]))
        });
        options += &format!(", {option}");
    }

    let empty = Server::start(404, r#"{"error_code":40403,"message":"unknown"}"#, None);
    let kafka = Kafka::start(&[("in", 1)]);
    kafka.write([Record::new("in", vec![0, 0, 0, 0, 9, 2])]);
    let source = format!("{}, topic = 'in', end = 'latest', format = 'avro'", connection(&kafka));
    check(
        "registry/registry.unknown_id",
        "registry.unknown_id = 'reject'",
        "",
        |option| read("n INT", &format!("{source}, registry = '{}' {option}", empty.url)),
    );
}

#[test]
#[ignore = "run by .ci/run engine"]
fn only_lost_skip_continues_in_a_recreated_topic() {
    let kafka = with_records();
    let topic = format!("{}, format = 'csv', topic", connection(&kafka));
    let script = |option: &str| {
        format!(
            "CREATE SOURCE s (n INT) WITH ({topic} = 'in' {option});
         CREATE SINK o WITH ({topic} = 'out') AS SELECT n FROM s"
        )
    };
    let mut job = UpdatedJob::new();
    job.start(&script(""), 1);
    job.wait_for(&2, || kafka.committed("out").len());
    job.kill();
    kafka.broker.delete_topic("in");
    kafka.broker.create_topic("in", 1);
    kafka.write([Record::new("in", "3")]);

    job.start(&script(""), 1);
    let (_, problem) = wait("the loss", || job.handle.permanent_problem());
    assert!(problem.contains("lost = 'skip'"), "{problem}");
    job.start(&script(", lost = 'skip'"), 1);
    job.wait_for(&3, || kafka.committed("out").len());
}
