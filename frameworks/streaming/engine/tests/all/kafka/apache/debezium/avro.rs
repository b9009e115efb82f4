//! Apicurio Registry as the schema registry, and Debezium with Apicurio's Avro converter in its Confluent mode.

use proffer_stream_engine::peek::peek_topic;
use proffer_test_kafka::{Kafka, Process, wait_for};

use super::{LAST, TABLES, changes, connector, create, enlarge, expected_rows, inserts, script, start_worker, topic};
use crate::kafka::schemas::{Peers, check_interoperability};
use crate::sql_run::{rows, start};
use crate::updates::left;
use proffer_test_postgres::Postgres;

#[test]
#[ignore = "run by .ci/run long"]
fn a_real_registry_serves_confluents_serializers_and_debezium() {
    let builder = Kafka::builder();
    let host = builder.host();
    let Some(kafka) = builder.start() else { return };
    let Some(postgres) = Postgres::builder().host(host).start() else {
        return;
    };
    let (_apicurio, url) = kafka.start_apicurio();
    let registry = format!("{url}/apis/ccompat/v7");
    let Some(mut peers) = Peers::start(Some(&registry)) else {
        return;
    };
    check_interoperability(&mut peers);

    let (table, topic) = (TABLES[0], topic("avro", TABLES[0]));
    postgres.run("CREATE TYPE mood AS ENUM ('sad', 'happy')");
    postgres.run(&(create(table) + &inserts(table, 0) + &enlarge(table, 1)));
    kafka.create_topic(&topic, 1);
    let mut connect = start_connect(&kafka, &postgres, &url);
    let mut wait_for_record = |text: &str| {
        wait_for(text, || {
            connect.assert_running();
            kafka
                .consume(&topic)
                .iter()
                .find(|record| super::has(record, text))
                .map(drop)
        });
    };
    wait_for_record("code 4");
    let brokers = kafka.bootstrap();
    let source = format!(
        "connector = 'kafka', brokers = '{brokers}', topic = '{topic}', format = 'debezium', registry = '{registry}'"
    );
    let live = start(&script("*", "id", &source), 2, None);
    // These include an ALTER TABLE, so the schema evolves while the job runs.
    postgres.run(&changes(table));
    wait_for_record(LAST);
    let expected = expected_rows(&kafka, &postgres, table, "*");
    assert_eq!(left(&live.drain()), expected, "followed");
    assert_eq!(
        rows(&script("*", "id", &(source + ", end = 'latest'")), 1),
        expected,
        "bounded"
    );

    let statement = peek_topic(
        &format!("kafka://{brokers}/{topic}"),
        &[("registry".to_owned(), registry)],
    )
    .unwrap();
    for part in [
        "c5 DECIMAL(14, 4),",
        "c25 TIMESTAMP(6),",
        "PRIMARY KEY (id)\n",
        "format = 'debezium'",
    ] {
        assert!(
            statement.contains(part) && !statement.contains("Rejected"),
            "{statement}"
        );
    }
}

fn start_connect(kafka: &Kafka, postgres: &Postgres, apicurio: &str) -> Process {
    let converter = |side: &str| {
        format!(
            "{side}.converter=io.apicurio.registry.utils.converter.AvroConverter
             {side}.converter.apicurio.registry.url={apicurio}/apis/registry/v2
             {side}.converter.apicurio.registry.auto-register=true
             {side}.converter.apicurio.registry.as-confluent=true
             {side}.converter.apicurio.registry.use-id=contentId
             {side}.converter.apicurio.registry.headers.enabled=false
            "
        )
    };
    let plugins = [kafka.plugin_path(), kafka.avro_path().join("plugins")].map(|path| path.display().to_string());
    let worker = format!(
        "{}{}plugin.path={}
         plugin.discovery=only_scan",
        converter("key"),
        converter("value"),
        plugins.join(",")
    );
    start_worker(
        kafka,
        &worker,
        &[connector(kafka, postgres, "avro", "schema.name.adjustment.mode=avro")],
    )
}
