//! Tests with Parquet files from other writers: logical types, mistyped values and malformed footers.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, Int96};
use parquet::file::metadata::{ParquetMetaDataReader, ParquetMetaDataWriter};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;

use crate::peek::query;
use crate::sql_run::{rows, start};

/// Writes one row, in which each leaf has one value, given as its little-endian bytes.
fn write(path: &Path, fields: &str, leaves: &[&[u8]]) {
    let schema = Arc::new(parse_message_type(&format!("message m {{ {fields} }}")).unwrap());
    let mut writer = SerializedFileWriter::new(File::create(path).unwrap(), schema, Arc::default()).unwrap();
    let levels: Vec<_> = writer
        .schema_descr()
        .columns()
        .iter()
        .map(|leaf| [leaf.max_def_level()])
        .collect();
    let mut group = writer.next_row_group().unwrap();
    for (&bytes, level) in leaves.iter().zip(&levels) {
        let mut column = group.next_column().unwrap().unwrap();
        let (defined, repeated) = (Some(&level[..]), Some(&[0][..]));
        let array = ByteArray::from(bytes.to_vec());
        let written = match column.untyped() {
            ColumnWriter::Int32ColumnWriter(to) => {
                to.write_batch(&[i32::from_le_bytes(bytes.try_into().unwrap())], defined, repeated)
            }
            ColumnWriter::Int64ColumnWriter(to) => {
                to.write_batch(&[i64::from_le_bytes(bytes.try_into().unwrap())], defined, repeated)
            }
            ColumnWriter::Int96ColumnWriter(to) => {
                let day = u32::from_le_bytes(bytes.try_into().unwrap());
                to.write_batch(&[Int96::from(vec![0, 0, day])], defined, repeated)
            }
            ColumnWriter::ByteArrayColumnWriter(to) => to.write_batch(&[array], defined, repeated),
            ColumnWriter::FixedLenByteArrayColumnWriter(to) => to.write_batch(&[array.into()], defined, repeated),
            _ => unreachable!("no test has this type"),
        };
        written.unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.close().unwrap();
}

fn script(path: &Path, columns: &str) -> String {
    format!(
        "CREATE SOURCE t ({columns}) WITH (connector = 'files', path = '{}', format = 'parquet', bounded = TRUE);
         CREATE SINK out WITH (connector = 'blackhole') AS SELECT * FROM t",
        path.display()
    )
}

#[test]
fn logical_types_are_read_as_peek_declares_them() {
    let list = |element: &str| format!("(LIST) {{ repeated group list {{ {element} }} }}");
    let map =
        |key: &str, value: &str| format!("(MAP) {{ repeated group key_value {{ required {key}; optional {value} }} }}");
    let nested_lists = format!(
        "group c {}",
        list(&format!("optional group element {}", list("optional int32 element;")))
    );
    let inner = format!("group value {}", map("binary key (STRING)", "int64 value;"));
    let maps = format!("group c {}", map("int32 key", &inner));
    let uuids = format!("group c {}", list("optional fixed_len_byte_array(16) element (UUID);"));
    let (uuid, seven) = ("abababab-abab-abab-abab-abababababab", 7_i32.to_le_bytes());
    let interval = [14_u32, 2, 3_500].map(u32::to_le_bytes).concat();
    let cases: [(&str, &[&[u8]], &str, &str); 17] = [
        ("fixed_len_byte_array(16) c (UUID);", &[&[0xab; 16]], "VARCHAR", uuid),
        ("fixed_len_byte_array(2) c;", &[b"\xff\0"], "BYTES", "ff00"),
        ("fixed_len_byte_array(2) c (FLOAT16);", &[b"\0\x3e"], "DOUBLE", "1.5"),
        (
            "fixed_len_byte_array(12) c (INTERVAL);",
            &[&interval],
            "VARCHAR",
            "P14M2DT3.5S",
        ),
        (
            "fixed_len_byte_array(20) c (DECIMAL(40, 2));",
            &[&[0xff; 20]],
            "VARCHAR",
            "-0.01",
        ),
        ("binary c;", &[b"text"], "VARCHAR", "text"),
        ("binary c;", &[b"\xff"], "BYTES", "ff"),
        ("binary c (ENUM);", &[b"RED"], "VARCHAR", "RED"),
        ("binary c (JSON);", &[b"{}"], "VARCHAR", "{}"),
        ("int32 c (TIME(MILLIS, true));", &[&seven], "TIME", "00:00:00.007"),
        (
            "int64 c (TIME(NANOS, true));",
            &[&7_001_i64.to_le_bytes()],
            "TIME",
            "00:00:00.000007",
        ),
        (
            "int64 c (TIMESTAMP(MICROS, true));",
            &[&[0xff; 8]],
            "TIMESTAMP(6)",
            "-1",
        ),
        (
            "int64 c (INTEGER(64, false));",
            &[&[0xff; 8]],
            "DECIMAL(20, 0)",
            "18446744073709551615",
        ),
        (
            "group c { optional int96 at; }",
            &[&5_373_484_u32.to_le_bytes()],
            "ROW<at TIMESTAMP(6)>",
            "{at: 9999-12-31T00:00:00}",
        ),
        (&nested_lists, &[&seven], "ARRAY<ARRAY<INT>>", "[[7]]"),
        (
            &maps,
            &[&seven, b"\"a\"", &[0xff; 8]],
            "VARCHAR",
            r#"{"7":{"\"a\"":-1}}"#,
        ),
        (&uuids, &[&[0xab; 16]], "ARRAY<VARCHAR>", &format!("[{uuid}]")),
    ];
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.parquet");
    for (field, leaves, data_type, value) in cases {
        write(&path, &format!("optional {field}"), leaves);
        let (statement, rows) = query(&path, "c");
        assert!(
            statement.contains(&format!("  c {data_type}\n")),
            "{field}: {statement}"
        );
        assert_eq!(rows, [value], "{field}");
    }
}

#[test]
fn a_value_that_does_not_fit_rejects_its_row() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.parquet");
    let fields = "optional binary b; optional int64 n; optional group r { optional int32 x; repeated binary y; }";
    write(&path, fields, &[b"\xff", &[1; 8], &[0; 4], b"\xff"]);
    for (column, reason) in [
        ("b VARCHAR", "b: not a value of VARCHAR: not UTF-8; declare it as BYTES"),
        ("n INT", "n: not a value of INT"),
        ("r ROW<y ARRAY<VARCHAR>>", "r: not a value of ROW<y ARRAY<VARCHAR>>"),
    ] {
        let running = start(&script(&path, column), 1, None);
        let handle = running.handle.clone();
        assert!(running.end()["out"].is_empty());
        assert_eq!(handle.dropped_rows()[0].reason, reason);
    }
    assert_eq!(rows(&script(&path, "r ROW<z INT, X BIGINT>"), 1), ["{z: NULL, X: 0}"]);
}

#[test]
fn a_dictionary_offset_of_zero_and_a_list_in_place_of_the_bloom_filter_length_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.parquet");
    write(&path, "optional int32 c;", &[&7_i32.to_le_bytes()]);
    let mut builder = ParquetMetaDataReader::new()
        .parse_and_finish(&File::open(&path).unwrap())
        .unwrap()
        .into_builder();
    let group = builder.take_row_groups().remove(0);
    let chunk = group
        .column(0)
        .clone()
        .into_builder()
        .set_data_page_offset(4)
        .set_dictionary_page_offset(Some(0));
    let chunk = chunk
        .set_bloom_filter_offset(Some(0))
        .set_bloom_filter_length(Some(0x0765_4321))
        .build()
        .unwrap();
    let group = group.into_builder().set_column_metadata(vec![chunk]).build().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    ParquetMetaDataWriter::new(&mut bytes, &builder.add_row_group(group).build())
        .finish()
        .unwrap();
    // The field with that number becomes a list of one struct with one field.
    let at = bytes
        .windows(5)
        .position(|field| field == b"\x15\xc2\x8c\xaa\x76")
        .unwrap();
    bytes[at..at + 5].copy_from_slice(b"\x19\x1c\x15\x02\0");
    fs::write(&path, bytes).unwrap();
    assert_eq!(query(&path, "c").1, ["7"]);
}

#[test]
fn bytes_and_times_are_read_as_they_were_written() {
    let dir = tempfile::tempdir().unwrap();
    let (input, out) = (dir.path().join("t.parquet"), dir.path().join("out"));
    write(
        &input,
        "optional binary b; optional int32 t (TIME(MILLIS, true));",
        &[b"\xff", &7_i32.to_le_bytes()],
    );
    let sink = format!("'files', format = 'parquet', path = '{}'", out.display());
    let plan = sql::plan(&script(&input, "b BYTES, t TIME").replace("'blackhole'", &sink)).unwrap();
    Local::new("copy", 1)
        .run(move || plan.graph().unwrap(), &Handle::default())
        .unwrap();
    let written = fs::read_dir(&out).unwrap().next().unwrap().unwrap().path();
    assert_eq!(query(&written, "b, t").1, ["ff 00:00:00.007"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_damaged_page_ends_a_bounded_job_and_is_never_reported_as_resolved() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.parquet");
    write(&path, "optional int32 c;", &[&[0; 4]]);
    let mut bytes = fs::read(&path).unwrap();
    bytes[4..12].fill(0xff);
    fs::write(&path, bytes).unwrap();
    let (plan, handle) = (sql::plan(&script(&path, "c INT")).unwrap(), Handle::default());
    let error = Local::new("read", 1)
        .run(move || plan.graph().unwrap(), &handle)
        .unwrap_err();
    assert!(error.to_string().contains("t.parquet: the file is corrupt"), "{error}");
    assert!(handle.problems().iter().all(|(_, trouble)| trouble.is_some()));
}
