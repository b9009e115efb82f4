//! Inference of the columns of topics. `peek_topic` itself verifies each statement by reading the topic with it.

use std::fs;

use proffer_stream_engine::peek::peek_topic;

use super::avro::{ALL_TYPES, ALL_VALUES, ORDER_V1, ORDER_V2, orders, produce_changes};
use super::{Peers, protobuf};

/// Returns the statement or the error on one line, without the addresses.
fn peek(peers: &Peers, topic: &str, options: &[(&str, &str)]) -> String {
    let brokers = peers.kafka.broker.bootstrap_servers();
    let options: Vec<_> = options
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    let text = peek_topic(&format!("kafka://{brokers}/{topic}"), &options).unwrap_or_else(|error| error.to_string());
    let text = text.replace(&format!("connector = 'kafka', brokers = '{brokers}', "), "");
    text.replace(&peers.registry, "URL")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
#[ignore = "run by .ci/run engine"]
fn columns_come_from_the_schemas_of_the_records() {
    let Some(mut peers) = Peers::start(None) else { return };
    let url = peers.registry.clone();
    let registry = [("registry", url.as_str())];
    let records = peers.records(&format!("write_avro('all', {ALL_TYPES:?}, {ALL_VALUES})"));
    peers.produce("all", records);
    assert_eq!(
        peek(&peers, "all", &registry),
        "CREATE SOURCE topic_all ( b BOOLEAN, i INT, l BIGINT, f DOUBLE, s VARCHAR, y BYTES, e VARCHAR, n DECIMAL(38, 3), \
         fixed_n DECIMAL(9, 2), day DATE, t TIME, ts TIMESTAMP(6), a ARRAY<VARCHAR>, m VARCHAR, u ROW<long BIGINT, string VARCHAR>, \
         list ROW<at TIMESTAMP, next VARCHAR> ) WITH (topic = 'all', registry = 'URL', format = 'avro');"
    );
    assert_eq!(
        peek(&peers, "all", &[]),
        "the records have schema ids: set the option registry"
    );

    let records = [
        orders(&mut peers, ORDER_V1, "range(3000)"),
        orders(&mut peers, ORDER_V2, "[1]"),
    ];
    peers.produce("orders", records.concat());
    assert_eq!(
        peek(&peers, "orders", &registry),
        "CREATE SOURCE orders ( note VARCHAR, store VARCHAR, id BIGINT, shop VARCHAR, legacy DOUBLE ) \
         WITH (topic = 'orders', registry = 'URL', format = 'avro');"
    );

    protobuf::produce_all_types(&mut peers);
    assert_eq!(
        peek(&peers, "messages", &registry),
        "CREATE SOURCE messages ( b BOOLEAN, i INT, u DECIMAL(20, 0), f DOUBLE, s VARCHAR, y BYTES, e VARCHAR, \
         ts TIMESTAMP(6), w BIGINT, day DATE, prices ARRAY<ROW<cents BIGINT, currency VARCHAR>>, m VARCHAR, \
         left_one VARCHAR, right_one INT, next VARCHAR ) WITH (topic = 'messages', registry = 'URL', format = 'protobuf');"
    );

    produce_changes(&mut peers);
    assert_eq!(
        peek(&peers, "items", &registry),
        "CREATE TABLE items ( id INT, code INT, price DECIMAL(12, 2), placed TIMESTAMP(6), note VARCHAR, PRIMARY KEY (code) ) \
         WITH (topic = 'items', registry = 'URL', format = 'debezium');"
    );

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("order.avsc").display().to_string();
    fs::write(&path, ORDER_V1).unwrap();
    peers.produce("bare", [records[0][0][5..].to_vec()]);
    assert_eq!(
        peek(&peers, "bare", &[("format", "avro"), ("schema", &path)]),
        format!(
            "CREATE SOURCE bare ( id INT, shop VARCHAR, legacy DOUBLE ) WITH (topic = 'bare', format = 'avro', schema = '{path}');"
        )
    );

    let path = directory.path().join("orders.avro");
    let values = "[dict(id=1, shop='a', legacy=0)]";
    peers.eval::<()>(&format!("write_avro_file({path:?}, {ORDER_V1:?}, {values})"));
    let statement = proffer_stream_engine::peek::peek(&path).unwrap();
    let columns = "CREATE SOURCE orders (\n  id INT,\n  shop VARCHAR,\n  legacy DOUBLE\n)";
    assert!(
        statement.starts_with(columns) && statement.contains("format = 'avro'"),
        "{statement}"
    );

    peers.eval::<()>("setattr(Registry, 'failure', 503)");
    assert!(peek(&peers, "orders", &registry).contains("the schema registry at URL: it returned 503"));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn columns_come_from_the_values_of_json_records() {
    let Some(peers) = Peers::start(None) else { return };
    let bytes = |text: &str| text.as_bytes().to_vec();
    peers.produce(
        "web.clicks",
        ["{\"id\":1,\n\"page\":\"/\"}", r#"{"id":2,"ms":0.5}"#, "oops"].map(bytes),
    );
    assert_eq!(
        peek(&peers, "web.clicks", &[]),
        "-- Rejected records: 1, the first at web.clicks/0 offset 2: not JSON \
         CREATE SOURCE web_clicks ( id BIGINT, page VARCHAR, ms DOUBLE ) WITH (topic = 'web.clicks');"
    );

    let change = bytes(r#"{"op":"c","before":null,"after":{"id":1,"code":"a"}}"#);
    peers.produce_keyed("changes", [(Some(bytes(r#"{"code":"a"}"#)), Some(change))]);
    let statement = peek(&peers, "changes", &[]);
    let expected = "( id BIGINT, code VARCHAR, PRIMARY KEY (code) ) WITH (topic = 'changes', format = 'debezium');";
    assert!(statement.ends_with(expected), "{statement}");

    peers.produce("blobs", [vec![0xff, 1]]);
    assert!(peek(&peers, "blobs", &[]).ends_with("( value BYTES ) WITH (topic = 'blobs', format = 'raw');"));
    peers.create("empty");
    assert_eq!(peek(&peers, "empty", &[]), "the topic has no records");
    assert!(peek(&peers, "absent", &[]).starts_with("topic absent does not exist"));
    assert!(peek(&peers, "blobs", &[("sasl.password", "x")]).starts_with("sasl.password would be printed"));
}
