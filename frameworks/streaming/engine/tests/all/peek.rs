//! Tests that every declaration from `stream peek` runs, and reads the rows of its file.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use proffer_stream_engine::peek::peek;
use proffer_stream_engine::sql;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::sql_run::start;

/// Runs a query on the declaration of a file. Returns the declaration and the rows.
pub(crate) fn query(path: &Path, columns: &str) -> (String, Vec<String>) {
    let statement = peek(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let create = statement.lines().find(|line| line.starts_with("CREATE")).unwrap();
    let name = create.split(' ').nth(2).unwrap();
    let script =
        format!("{statement}CREATE SINK all_rows WITH (connector = 'blackhole') AS SELECT {columns} FROM {name};");
    let running = start(&sql::substitute(&script, &BTreeMap::new()).unwrap(), 1, None);
    let handle = running.handle.clone();
    let rows = running.end().remove("all_rows").unwrap();
    let rejected: u64 = handle.metrics().iter().map(|(_, measures)| measures.rejected).sum();
    assert_eq!(
        rejected > 0,
        statement.contains("-- Rejected"),
        "{statement}{:?}",
        handle.dropped_rows()
    );
    (
        statement.replace(&path.parent().unwrap().display().to_string(), ""),
        rows,
    )
}

fn read(name: &str, content: &[u8], columns: &str) -> (String, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, content).unwrap();
    query(&path, columns)
}

fn peeked(name: &str, content: &[u8]) -> String {
    let (statement, rows) = read(name, content, "*");
    assert!(!rows.is_empty() && !statement.contains("-- Rejected"), "{statement}");
    statement
}

#[test]
fn a_spreadsheet_from_germany_needs_no_option_by_hand() {
    let text = "Umsätze März;;;\n\nNr;Kunde;Betrag;Datum\n1;Müller;1.234,56;01.03.2026\n2;Groß;-7,5;28.02.2026\n";
    let text = encoding_rs::WINDOWS_1252.encode(text).0;
    assert_eq!(
        peeked("Umsatz 2026.csv", &text),
        "CREATE SOURCE umsatz_2026 (\n  Nr BIGINT,\n  Kunde VARCHAR,\n  Betrag DOUBLE,\n  Datum DATE\n\
         ) WITH (connector = 'files', path = '/Umsatz 2026.csv', format = 'csv', delimiter = ';', header = TRUE, \
         skip_rows = '2', decimal = ',', encoding = 'windows-1252', pattern.Datum = 'dd.MM.yyyy', bounded = TRUE);\n"
    );
}

#[test]
fn what_may_mean_two_things_is_said() {
    let text = "id,day,price\n1,3/1/2026,\"$1,234.50\"\n2,4/2/2026,$7.00\n";
    let found = peeked("a.csv", text.as_bytes());
    assert!(
        found.contains("day VARCHAR,  -- 3/1/2026 is ambiguous between day first and month first"),
        "{found}"
    );
    assert!(found.contains("price_number AS CAST("), "{found}");
}

#[test]
fn objects_have_their_members_as_columns() {
    let text = r#"{"id": 1, "at": "2026-03-01T12:00:00Z", "tags": ["a"], "shop": {"city": "Wien", "zip": 1010}}
        {"id": 2, "at": "2026-03-01T11:59:50Z", "ok": true, "order": 1.5}"#;
    assert_eq!(
        peeked("orders.json", text.as_bytes()),
        "CREATE SOURCE orders (\n  id BIGINT,\n  at TIMESTAMP,\n  tags ARRAY<VARCHAR>,\n  \
         shop ROW<city VARCHAR, zip BIGINT>,\n  ok BOOLEAN,\n  \"order\" DOUBLE,\n  \
         WATERMARK FOR at AS at - INTERVAL '25' SECOND\n\
         ) WITH (connector = 'files', path = '/orders.json', bounded = TRUE);\n"
    );
    let text = "[\n  {\"a\": 1},\n  {\"a\": null}\n]\n";
    assert!(peeked("list.json", text.as_bytes()).contains("(\n  a BIGINT\n)"));
    let text = r#"{"ts": 1772323200123, "n": 1772323200123}"#;
    assert!(peeked("t.json", text.as_bytes()).contains("ts TIMESTAMP,\n  n BIGINT"));
}

#[test]
fn logs_of_web_servers_are_taken_apart() {
    let text = "10.0.0.1 - - [01/Mar/2026:13:05:09 +0100] \"GET /a?b=1 HTTP/1.1\" 200 512 \"-\" \"curl/8\"\n";
    let found = peeked("access.log", text.as_bytes());
    assert!(found.contains("status AS CAST("), "{found}");
    let text = "[Sun Mar 01 13:05:09.120000 2026] [core:error] [pid 7] it failed\n";
    assert!(peeked("error.log", text.as_bytes()).contains("EEE MMM dd HH:mm:ss"));
    assert!(peeked("some.txt", b"just a line\nand one more\n").contains("line VARCHAR"));
}

#[test]
fn what_is_missing_is_no_value() {
    let text = "sensor\tvalue\tbattery\na\t21,7\tN/A\nb\tN/A\t80\nc\t-3,25\t79\n";
    let found = peeked("s.tsv", text.as_bytes());
    for part in [
        "value DOUBLE",
        "battery BIGINT",
        "delimiter = '\\t'",
        "null = 'N/A'",
        "decimal = ','",
    ] {
        assert!(found.contains(part), "{part}: {found}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_table_has_the_same_rows_however_it_was_saved() {
    for text in [
        "id,amount\n1,5\n2,7\n",
        "id,amount,\n1,5,\n2,7,\n",
        "id,amount,\n1,5\n2,7\n",
        "id,amount\n1,5,\n2,7,\n",
        "id,amount\r1,5\r2,7",
        "id,amount,note\r1,5,\"a\nb\"\r2,7,\r\n",
        ",id,amount\n0,1,5\n1,2,7\n",
        "id,,amount,amount\n1,x,5,0\n2,,7,0\n",
        "id,amount,2025,2026\n1,5,0,0\n2,7,0,0\n",
        "sep=;\r\nID;Amount\r\n\r\n1;5\r\n\r\n2;7\r\n\r\n",
        "Sales\nof March\nby shop\n\nid|amount\n1|5\n2|7\n",
        "Exported;today;;\n;;;\nid;amount;shop;city\n1;5;a;b\n2;7;c;d\n",
        "\u{feff}\"id\"\t\"amount\"\n\"1\"\t\"5\"\n\"2\"\t\"7\"",
        "{\"id\":1,\"amount\":5}\r{\"id\":2,\"amount\":7}\r",
        "Sales\n\n{\"id\":1,\"amount\":5}\n{\"id\":2,\"amount\":7}",
    ] {
        let utf16 = text
            .trim_start_matches('\u{feff}')
            .encode_utf16()
            .flat_map(u16::to_le_bytes);
        for bytes in [
            text.as_bytes().to_vec(),
            [0xff, 0xfe].into_iter().chain(utf16).collect(),
        ] {
            let (statement, rows) = read("t.txt", &bytes, "id, amount + 1");
            assert_eq!(rows, ["1 6", "2 8"], "{text:?}\n{statement}");
            assert!(!statement.contains("--"), "{statement}");
        }
    }
    assert_eq!(read("ids.csv", b"id\n1\n2\n", "id + 1").1, ["2", "3"]);
}

#[test]
fn numbers_keep_their_digits_and_thousands_are_no_fraction() {
    let (statement, rows) = read("t.csv", b"id,n\n12345678901234567890123,\"1,234\"\n", "id, n_number");
    assert_eq!(rows, ["12345678901234567890123 1234.00"]);
    assert!(statement.contains("-- 1,234 is read as thousands"), "{statement}");
}

#[test]
fn spaces_behind_delimiters_are_no_part_of_values() {
    for text in ["id, name\n1, \"a, b\"\n  \n2, c\n", "1, \"a, b\"\n2, c\n"] {
        assert_eq!(read("t.csv", text.as_bytes(), "*").1, ["1 a, b", "2 c"]);
    }
    let (statement, rows) = read("t.csv", b"id, name\n1, a\n2,b\n", "*");
    assert!(
        !statement.contains("skip_initial_space") && rows == ["1 a", "2 b"],
        "{rows:?}"
    );
    assert_eq!(read("t.csv", b"id,name\n1, a\n2,b\n", "*").1, ["1  a", "2 b"]);
}

#[test]
fn a_total_and_an_empty_row_are_pointed_out() {
    let statement = peeked("t.csv", b"id,n\n1,5\n2,7\n,\nTotal,12\n");
    for part in [
        "-- Line 4 has delimiters only",
        "-- most values are BIGINT, but \"Total\" is not",
    ] {
        assert!(statement.contains(part), "{statement}");
    }
}

#[test]
fn rows_behind_the_sample_correct_the_declaration() {
    let mut text = "a,b,at\n".to_owned() + &"1,2,2026-03-01T12:00:00Z\n".repeat(2_100);
    text.push_str("1.5,none,2026-03-01T11:59:00Z\nTotal\n");
    let (statement, rows) = read("t.csv", text.as_bytes(), "a");
    assert_eq!(rows.len(), 2_101);
    for part in [
        "-- Rejected records: 1, the first at /t.csv:52537 (line 2103): the CSV record has fewer than 3 fields",
        "a DOUBLE",
        "b VARCHAR",
        "INTERVAL '125' SECOND",
    ] {
        assert!(statement.contains(part), "{part}: {statement}");
    }
}

#[test]
fn what_cannot_be_declared_is_refused_with_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    for (name, content, cause) in [
        ("empty.csv", &b""[..], "the file is empty"),
        ("blank.json", b"\xef\xbb\xbf\n\n", "the file is empty"),
        ("book.xlsx", b"PK\x03\x04\0\0", "export a spreadsheet as CSV"),
        ("half.json", b"[{\"a\":1},{\"a\":2}", "the JSON array is not closed"),
    ] {
        std::fs::write(directory.path().join(name), content).unwrap();
        let error = peek(&directory.path().join(name)).unwrap_err().to_string();
        assert!(error.contains(cause), "{name}: {error}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn every_keyword_is_printed_so_that_it_names_its_column() {
    for words in sqlparser::keywords::ALL_KEYWORDS.chunks(300) {
        let record: Value = words.iter().map(|word| (word.to_lowercase(), 7)).collect();
        let statement = peeked("words.json", record.to_string().as_bytes());
        let names = statement
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let columns: Vec<_> = names.map(|name| format!("{name} - 1")).collect();
        let (_, rows) = read("words.json", record.to_string().as_bytes(), &columns.join(", "));
        assert_eq!(rows, [vec!["6"; words.len()].join(" ")], "{statement}");
    }
}

#[test]
fn debezium_records_are_declared_as_a_table() {
    let field = |field: &str, kind: &str, name: &str| json!({"field": field, "type": kind, "name": name});
    let mut price = field("price", "bytes", "org.apache.kafka.connect.data.Decimal");
    price["parameters"] = json!({"scale": "2", "connect.decimal.precision": "10"});
    let fields = [
        field("day", "int32", "io.debezium.time.Date"),
        field("id", "int32", ""),
        field("created_at", "int64", "io.debezium.time.MicroTimestamp"),
        price,
    ];
    let schema = json!({"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]});
    let row = |id: u32| json!({"day": 20_513, "id": id, "created_at": 1_772_323_200_123_000_i64, "price": "BNI="});
    let changes = [
        json!({"op": "r", "before": null, "after": row(1)}),
        json!({"op": "c", "before": null, "after": row(2)}),
        json!({"op": "d", "before": {"id": 1}, "after": null}),
    ];
    for (has_schema, expected) in [
        (true, "2 2026-03-01 1772323200123000 12.34"),
        (false, "2 20513 1772323200123000 BNI="),
    ] {
        let record = |change: &Value| match has_schema {
            true => format!("{}\n", json!({"schema": schema, "payload": change})),
            false => format!("{change}\n"),
        };
        let text: String = changes.iter().map(record).collect();
        let (statement, rows) = read(
            "orders.json",
            text.as_bytes(),
            "MAX(id), MAX(day), MAX(created_at), MAX(price)",
        );
        assert!(statement.contains("PRIMARY KEY (id)"), "{statement}");
        assert_eq!(rows, [expected], "{statement}");
    }
}

fn names() -> impl Strategy<Value = String> {
    let words = "id|ID|Id|order|user|date|timestamp|watermark|primary|current_date|table|values|a_number|a|event_time";
    prop_oneof![3 => words, 2 => "[a-cA-Cä1 _.'\"\\\\`$%{}*?;/-]{0,4}".boxed(), 1 => "\\$\\{x\\}|--|/\\*"]
}

fn cells() -> impl Strategy<Value = &'static str> {
    let cells = "|1|-7|007|1.5|1,5|1,234|1.234,5|$5.00|1e999|99999999999999999999|true|N/A|x|\"|a\nb|2026-03-01|01.03.2026\
                 |13/01/2026|2026-03-01T12:00:00Z|01.03.2026 12:00|12:30:00| 1 |1772323200123";
    prop::sample::select(cells.split('|').collect::<Vec<_>>())
}

fn objects(values: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
    prop::collection::vec((names(), values), 0..5).prop_map(Value::from_iter)
}

fn values() -> impl Strategy<Value = Value> {
    let scalar = cells().prop_map(|cell| serde_json::from_str(cell).unwrap_or_else(|_| cell.into()));
    let deep = (0..100).prop_map(|depth| {
        (0..depth).fold(json!(1), |value, level| {
            if level % 3 == 0 {
                json!([value])
            } else {
                json!({"a": value})
            }
        })
    });
    prop_oneof![8 => scalar, 1 => Just(Value::Null), 1 => deep].prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            objects(inner)
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "run by .ci/run engine"]
    fn any_json_file_is_read_whole(name in names(), records in prop::collection::vec(objects(values()), 1..4)) {
        let text = records.iter().fold(String::new(), |text, record| format!("{text}{record}\n"));
        let (statement, rows) = read(&format!("{}.json", name.replace('/', "")), text.as_bytes(), "*");
        prop_assert!(!statement.contains("-- Rejected"), "{}", statement);
        prop_assert_eq!(rows.len(), records.len(), "{}", statement);
    }

    #[test]
    #[ignore = "run by .ci/run engine"]
    fn any_csv_file_is_read_whole(
        columns in prop::collection::vec((names(), prop::collection::vec(cells(), 1..3)), 1..5),
        delimiter in "[,;\t|]",
        newline in "\n|\r\n|\r",
    ) {
        let quoted = |cell: &str| format!("{delimiter}\"{}\"", cell.replace('"', "\"\""));
        let mut text = columns.iter().fold("n,m".replace(',', &delimiter), |text, (name, _)| text + &quoted(name));
        for row in 0..4 {
            write!(text, "{newline}{row}{delimiter}{row}").unwrap();
            text.extend(columns.iter().map(|(_, cells)| quoted(cells[row % cells.len()])));
        }
        let (statement, rows) = read("t.csv", text.as_bytes(), "*");
        prop_assert!(!statement.contains("-- Rejected"), "{}", statement);
        prop_assert_eq!(rows.len(), 4, "{}", statement);
    }
}
