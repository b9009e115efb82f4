//! Avro in topics.

use std::fs;

use proffer_errors::with_causes;

use super::{COLUMNS, Peers, ROWS, read, read_rows, run};
use crate::sql_run::{rows, start};
use crate::updates::left;

pub(super) const ALL_TYPES: &str = r#"{"type": "record", "name": "All", "namespace": "test", "fields": [
    {"name": "b", "type": "boolean"},
    {"name": "i", "type": "int"},
    {"name": "l", "type": ["long", "null"]},
    {"name": "f", "type": "float"},
    {"name": "s", "type": ["null", "string"]},
    {"name": "y", "type": "bytes"},
    {"name": "e", "type": {"type": "enum", "name": "Color", "symbols": ["RED", "GREEN"]}},
    {"name": "n", "type": {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 3}},
    {"name": "fixed_n", "type": {"type": "fixed", "name": "N", "size": 20, "logicalType": "decimal", "precision": 9, "scale": 2}},
    {"name": "day", "type": {"type": "int", "logicalType": "date"}},
    {"name": "t", "type": {"type": "int", "logicalType": "time-millis"}},
    {"name": "ts", "type": {"type": "long", "logicalType": "timestamp-micros"}},
    {"name": "a", "type": {"type": "array", "items": ["null", "Color"]}},
    {"name": "m", "type": {"type": "map", "values": "double"}},
    {"name": "u", "type": ["null", "long", "string"]},
    {"name": "list", "type": {"type": "record", "name": "List", "fields": [
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "next", "type": ["null", "List"]}]}}]}"#;
pub(super) const ALL_VALUES: &str = "[
    dict(b=True, i=-2**31, l=2**63-1, f=1.5, s='é', y=b'\\0\\xff', e='GREEN', n=Decimal('-' + '9' * 35 + '.999'),
         fixed_n=Decimal('-1.28'), day=date(1969, 12, 31), t=time(1, 2, 3, 4000), ts=utc('1969-12-31 23:59:59.999999'),
         a=['RED', None], m={'k\"': 0.5}, u=7, list=dict(at=1, next=dict(at=2, next=None))),
    dict(b=False, i=0, l=None, f=float('-inf'), s=None, y=b'', e='RED', n=Decimal(0), fixed_n=Decimal('1.28'),
         day=date(2025, 3, 1), t=time(0), ts=utc('2025-03-01 00:00:00.123456'), a=[], m={}, u='x', list=dict(at=0, next=None))]";

pub(super) fn all_types_are_read(peers: &mut Peers) {
    let records = peers.records(&format!("write_avro('all', {ALL_TYPES:?}, {ALL_VALUES})"));
    peers.produce("all", records);
    let read = |columns| read_rows(columns, &peers.with("all", "avro"));
    assert_eq!(
        read("b BOOLEAN, i INT, l BIGINT, f DOUBLE, s VARCHAR, y BYTES, e VARCHAR, u VARCHAR"),
        [
            "true -2147483648 9223372036854775807 1.5 é 00ff GREEN 7",
            "false 0 NULL -inf NULL  RED x"
        ]
    );
    assert_eq!(
        read("n DECIMAL(38, 3), fixed_n DECIMAL(5, 1), day DATE, t TIME, ts TIMESTAMP"),
        [
            "-99999999999999999999999999999999999.999 -1.3 1969-12-31 01:02:03.004 -1",
            "0.000 1.3 2025-03-01 00:00:00 1740787200123"
        ]
    );
    assert_eq!(
        read("a ARRAY<VARCHAR>, m VARCHAR, list ROW<next VARCHAR>"),
        [
            r#"[RED, NULL] {"k\"":0.5} {next: {"at":"1970-01-01T00:00:00.002Z","next":null}}"#,
            "[] {} {next: NULL}"
        ]
    );
    assert_eq!(
        read("I DOUBLE, ts BIGINT, day VARCHAR, fixed_n DOUBLE, absent INT"),
        [
            "-2147483648.0 -1 1969-12-31 -1.28 NULL",
            "0.0 1740787200123456 2025-03-01 1.28 NULL"
        ]
    );
}

pub(super) fn references_are_resolved(peers: &mut Peers) {
    let currency = r#"{"type": "enum", "name": "a.Currency", "symbols": ["EUR", "USD"]}"#;
    let money = r#"{"type": "record", "name": "Money", "namespace": "a", "fields": [
        {"name": "cents", "type": "long"}, {"name": "currency", "type": "a.Currency"}]}"#;
    let order = r#"{"type": "record", "name": "b.Order", "fields": [
        {"name": "price", "type": "a.Money"}, {"name": "paid_in", "type": "a.Currency"}]}"#;
    peers.eval::<u32>(&format!("register_avro('a.Currency', {currency:?})"));
    peers.eval::<u32>(&format!("register_avro('a.Money', {money:?}, ['a.Currency'])"));
    let value = "dict(price=dict(cents=5, currency='USD'), paid_in='EUR')";
    let records = peers.records(&format!(
        "write_avro('refs', {order:?}, [{value}], ['a.Money', 'a.Currency'])"
    ));
    peers.produce("refs", records);
    let rows = read_rows(
        "price ROW<cents BIGINT, currency VARCHAR>, paid_in VARCHAR",
        &peers.with("refs", "avro"),
    );
    assert_eq!(rows, ["{cents: 5, currency: USD} EUR"]);
}

pub(super) fn confluent_reads_what_a_sink_writes(peers: &mut Peers) {
    let sink = format!("{}, key = 'i', key_format = 'avro'", peers.with("out", "avro"));
    peers.write("out", COLUMNS, &ROWS, &sink).unwrap();
    let (keys, values) = peers.consume("out");
    let expected = [
        r#"{"a":[1,-2],"b":false,"d":0.1,"day":"1969-12-31","i":-2147483648,"l":9223372036854775807,"n":"-123456789012345678.91","r":{"inner_row":{"ts":"1970-01-01 00:00:01+00:00"},"x":1.5},"s":"é\n","t":"23:59:59.999999","ts":"1969-12-31 23:59:59.999000+00:00","y":"00ff"}"#,
        r#"{"a":[],"b":null,"d":null,"day":null,"i":null,"l":null,"n":null,"r":null,"s":null,"t":null,"ts":null,"y":null}"#,
    ];
    assert_eq!(
        peers.eval::<Vec<String>>(&format!("read_avro('out', {values})")),
        expected
    );
    let keys: Vec<String> = peers.eval(&format!("read_avro('out', {keys}, 'key')"));
    assert_eq!(keys, [r#"{"i":-2147483648}"#, r#"{"i":null}"#]);
    let written = read_rows(COLUMNS, &peers.bare("out-json", "json"));
    assert_eq!(read_rows(COLUMNS, &peers.with("out", "avro")), written);
}

pub(super) const ORDER_V1: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "id", "type": "int"}, {"name": "shop", "type": "string"}, {"name": "legacy", "type": "double"}]}"#;
/// Reorders, widens, renames, adds and removes a field.
pub(super) const ORDER_V2: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "note", "type": ["null", "string"], "default": null},
    {"name": "store", "type": "string", "aliases": ["shop"]}, {"name": "id", "type": "long"}]}"#;

pub(super) fn orders(peers: &mut Peers, schema: &str, ids: &str) -> Vec<Vec<u8>> {
    let values = format!("[dict(id=id, shop='a', legacy=0, store='b', note='new') for id in {ids}]");
    peers.records(&format!("write_avro('orders', {schema:?}, {values})"))
}

#[test]
#[ignore = "run by .ci/run engine"]
fn schemas_evolve_while_a_job_runs_and_rows_keep_their_order() {
    let Some(mut peers) = Peers::start(None) else { return };
    let old = orders(&mut peers, ORDER_V1, "range(0, 300, 2)");
    peers.produce("orders", [old[0].clone()]);
    let (columns, options) = (
        "id BIGINT, shop VARCHAR, note VARCHAR, kafka_offset BIGINT",
        peers.with("orders", "avro"),
    );
    let query = "CREATE SINK out WITH (connector = 'print') AS SELECT * FROM orders";
    let running = start(
        &format!("CREATE SOURCE orders ({columns}) WITH ({options}); {query}"),
        2,
        None,
    );
    running.wait_for("orders", 1);
    let new = orders(&mut peers, ORDER_V2, "range(1, 300, 2)");
    peers.produce("orders", old.into_iter().zip(new).flat_map(<[_; 2]>::from).skip(1));
    let row = |id: usize| format!("{id} {} {id}", ["a NULL", "b new"][id % 2]);
    let mut expected: Vec<_> = (0..300).map(row).collect();
    running.wait_for("orders", 300);
    let fetches: usize = peers.eval("sum(path.startswith('/schemas/ids') for path in Registry.requests)");
    assert_eq!(fetches, 2);
    assert_eq!(read_rows(columns, &options), expected);
    expected.sort();
    assert_eq!(running.drain(), expected);
}

#[test]
fn an_invalid_record_is_a_dead_letter_and_leaves_nothing_in_the_batch() {
    let Some(mut peers) = Peers::start(None) else { return };
    let good = orders(&mut peers, ORDER_V1, "[1, 2]");
    let other = r#"{"type": "record", "name": "Other", "fields": [{"name": "x", "type": "int"}]}"#;
    let proto = "{'x.proto': 'syntax = \"proto3\"; message X { int32 id = 1; }'}";
    let records = [
        good[0].clone(),
        good[0][..good[0].len() - 1].to_vec(),
        [&good[0][..], &[0]].concat(),
        [&good[0][..7], &[0xff], &good[0][8..]].concat(),
        orders(&mut peers, ORDER_V2, "[2**40]").remove(0),
        br#"{"id":1}"#.to_vec(),
        vec![0, 0, 0, 0, 99, 2],
        peers
            .records(&format!("write_avro('other', {other:?}, [dict(x=1)])"))
            .remove(0),
        peers
            .records(r#"write_avro('text', '{"type": "string"}', ['a'])"#)
            .remove(0),
        peers
            .records(&format!("write_protobuf('proto', {proto}, 'X', [dict(id=1)])"))
            .remove(0),
        good[1].clone(),
    ];
    peers.produce("orders", records);
    let options = format!("{}, registry.unknown_id = 'reject'", peers.with("orders", "avro"));
    let (rows, rejected) = read("id INT, shop VARCHAR, note VARCHAR, kafka_offset BIGINT", &options);
    assert_eq!(rows, ["1 a NULL 0", "2 a NULL 10"]);
    let expected = [
        "orders/0 offset 1: not an Avro record of its schema",
        "orders/0 offset 2: not an Avro record of its schema",
        "orders/0 offset 3: a string is not UTF-8",
        "orders/0 offset 4: id: not a value of INT",
        "orders/0 offset 5: not in the Confluent wire format: the schema id is missing",
        "orders/0 offset 6: the schema registry does not know the record's schema id",
        r#"orders/0 offset 7: expected the columns "id", "shop", "note", found "x""#,
        "orders/0 offset 8: the Avro value is not a record",
        "orders/0 offset 9: the record's registered schema is of another format; reading it needs format = 'protobuf'",
    ];
    assert_eq!(rejected, expected);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_schema_file_replaces_the_registry() {
    let Some(mut peers) = Peers::start(None) else { return };
    let schema = r#"{"type": "record", "name": "Sale", "fields": [
        {"name": "version", "type": "int", "default": 3},
        {"name": "ID", "type": ["null", "double", "long"]},
        {"name": "color", "type": {"type": "enum", "name": "Color", "symbols": ["RED", "GREEN"]}},
        {"name": "price", "type": {"type": "fixed", "name": "P", "size": 4, "logicalType": "decimal", "precision": 6, "scale": 3}},
        {"name": "ts", "type": {"type": "long", "logicalType": "timestamp-micros"}},
        {"name": "tags", "type": {"type": "map", "values": "string"}, "default": {}}]}"#;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sale.avsc");
    fs::write(&path, schema).unwrap();
    let options = |peers: &Peers, topic: &str| format!("{}, schema = '{}'", peers.bare(topic, "avro"), path.display());
    let columns = "id BIGINT, color VARCHAR, price DECIMAL(5, 1), ts TIMESTAMP";
    let row = r#"{"id":9007199254740993,"color":"GREEN","price":-1.5,"ts":1}"#;
    peers
        .write("sales", columns, &[row], &options(&peers, "sales"))
        .unwrap();
    let written: Vec<String> = peers.eval(&format!("read_bare_avro({schema:?}, {})", peers.consume("sales").1));
    let expected = r#"{"ID":9007199254740993,"color":"GREEN","price":"-1.500","tags":{},"ts":"1970-01-01 00:00:00.001000+00:00","version":3}"#;
    assert_eq!(written, [expected]);
    let records = peers.records(&format!(
        "write_bare_avro({schema:?}, [dict(ID=2, color='RED', price=Decimal(2), ts=5000)])"
    ));
    peers.produce("sales", records);
    let rows = read_rows(columns, &options(&peers, "sales"));
    assert_eq!(rows, ["9007199254740993 GREEN -1.5 1", "2 RED 2.0 5"]);

    for (topic, columns, row, expected) in [
        (
            "a",
            columns,
            row.replace("GREEN", "BLUE"),
            "the schema's field color cannot hold the column's value",
        ),
        (
            "b",
            columns,
            row.replace("-1.5", "1000"),
            "the schema's field price cannot hold the column's value",
        ),
        (
            "c",
            columns,
            row.replace("-1.5", "null"),
            "the schema's field price cannot hold NULL",
        ),
        (
            "d",
            "id BIGINT, size INT",
            row.to_owned(),
            "the schema has no field for the column size",
        ),
        (
            "e",
            "id BIGINT",
            row.to_owned(),
            "the field color has neither a column nor a simple default",
        ),
    ] {
        let error = with_causes(
            &peers
                .write(topic, columns, &[&row], &options(&peers, topic))
                .unwrap_err(),
        );
        assert!(error.contains(expected), "{error}");
        assert!(peers.kafka.committed(topic).is_empty());
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn upserts_with_avro_keys_are_read_back_as_a_table() {
    let Some(mut peers) = Peers::start(None) else { return };
    let records = orders(&mut peers, ORDER_V1, "[1, 2, 1, 3, 3, 3]");
    peers.produce("orders", records);
    peers.create("counts");
    let (source, sink) = (peers.with("orders", "avro"), peers.with("counts", "avro"));
    run(&format!(
        "CREATE SOURCE orders (id INT) WITH ({source}, end = 'latest');
         CREATE SINK out WITH ({sink}, key = 'id', key_format = 'avro') AS SELECT id, COUNT(*) AS n FROM orders GROUP BY id"
    ))
    .unwrap();
    let table = format!(
        "CREATE TABLE counts (kafka_key BYTES PRIMARY KEY, id INT, n BIGINT) WITH ({sink}, end = 'latest');
         CREATE SINK out WITH (connector = 'print') AS SELECT SUM(id * n) AS total FROM counts"
    );
    assert_eq!(rows(&table, 1), ["13"]);
}

#[test]
fn registered_keys_become_the_primary_key() {
    let Some(mut peers) = Peers::start(None) else { return };
    let record = r#"{"type": "record", "name": "Key", "fields": [{"name": "id", "type": "long"}]}"#;
    for (topic, schema, keys) in [
        ("records", record, "[{'id': 1}, {'id': 2}]"),
        ("numbers", r#"{"type": "long"}"#, "[1, 2]"),
    ] {
        let keys = peers.records(&format!("write_avro({topic:?}, {schema:?}, {keys}, field='key')"));
        let value = Some(br#"{"n":10}"#.to_vec());
        let records = [(0, value.clone()), (1, value), (0, None)];
        peers.produce_keyed(topic, records.map(|(key, value)| (Some(keys[key].clone()), value)));
        let (brokers, registry) = (peers.kafka.broker.bootstrap_servers(), &peers.registry);
        let table = format!(
            "CREATE TABLE t (id BIGINT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH (
               'connector' = 'upsert-kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{brokers}', 'end' = 'latest',
               'key.format' = 'avro-confluent', 'key.avro-confluent.url' = '{registry}', 'value.format' = 'json');
             CREATE SINK out WITH (connector = 'print') AS SELECT SUM(id * n) AS total FROM t"
        );
        assert_eq!(rows(&table, 1), ["20"]);
    }
}

/// Writes changes with the schemas that Kafka Connect's Avro converters give to Debezium's records.
pub(super) fn produce_changes(peers: &mut Peers) {
    let key = r#"{"type": "record", "name": "Key", "fields": [{"name": "code", "type": "int"}]}"#;
    let envelope = r#"{"type": "record", "name": "Envelope", "namespace": "shop.public.items", "fields": [
        {"name": "before", "type": ["null", {"type": "record", "name": "Value", "fields": [
            {"name": "id", "type": ["null", "int"]},
            {"name": "code", "type": "int"},
            {"name": "price", "type": ["null", {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2,
                "connect.name": "org.apache.kafka.connect.data.Decimal",
                "connect.parameters": {"scale": "2", "connect.decimal.precision": "12"}}]},
            {"name": "placed", "type": ["null", {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}]},
            {"name": "note", "type": ["null", "string"]}]}]},
        {"name": "after", "type": ["null", "Value"]},
        {"name": "op", "type": "string"}]}"#;
    let row = |code: usize, price: &str, note: &str| {
        format!("dict(id={code}, code={code}, price=Decimal('{price}'), placed=1740787200123456, note='{note}')")
    };
    let change = |op: &str, before: &str, after: &str| format!("dict(op='{op}', before={before}, after={after})");
    let changes = [
        change("r", "None", &row(1, "1.28", "long text")),
        change("c", "None", &row(2, "2", "b")),
        change("c", "None", &row(3, "3", "c")),
        change("u", "None", &row(1, "-0.01", "__debezium_unavailable_value")),
        change("d", "dict(code=2)", "None"),
    ];
    let values = peers.records(&format!("write_avro('items', {envelope:?}, [{}])", changes.join(", ")));
    let keys =
        format!("write_avro('items', {key:?}, [dict(code=code) for code in (1, 2, 3, 1, 2, 2, 3)], field='key')");
    // The last tombstone has lost its `d` record to compaction.
    let values = values.into_iter().map(Some).chain([None, None]);
    let keys = peers.records(&keys);
    peers.produce_keyed("items", keys.into_iter().map(Some).zip(values));
}

#[test]
fn debeziums_avro_form_updates_a_table() {
    let Some(mut peers) = Peers::start(None) else { return };
    produce_changes(&mut peers);
    let script = format!(
        "CREATE TABLE items (code INT PRIMARY KEY, price DECIMAL(12, 2), placed TIMESTAMP, note VARCHAR) WITH ({});
         CREATE SINK out WITH (connector = 'print') AS SELECT * FROM items",
        peers.with("items", "debezium")
    );
    let running = start(&script, 2, None);
    running.wait_for("items", 6);
    assert_eq!(left(&running.drain()), ["1 -0.01 1740787200123 long text"]);
}
