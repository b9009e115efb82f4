//! The options of formats and of local files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::harness::{Job, Observed, check, files, lines, read, read_while, wait, write};

fn decode(input: &[u8], columns: &str, options: &str) -> Observed {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("input");
    fs::write(&path, input).unwrap();
    read(
        columns,
        &format!(
            "connector = 'files', path = '{}', bounded = true {options}",
            path.display()
        ),
    )
}

fn encode(expressions: &str, options: &str, observe: impl Fn(&Path) -> String) -> Observed {
    let directory = tempfile::tempdir().unwrap();
    write(
        expressions,
        &format!("connector = 'files', path = '{}' {options}", directory.path().display()),
    )?;
    Ok(observe(directory.path()))
}

#[test]
fn the_options_of_text_formats_decide_what_is_read() {
    #[rustfmt::skip]
    let cases: &[(&str, &str, &str, &[u8], &str)] = &[
        ("formats/record_bytes_max", "record_bytes_max = 4", "a INT", b"1\n1234567\n", "1"),
        ("formats/timestamps", "timestamps = 'seconds'", "a TIMESTAMP", b"7\n", "7000"),
        ("formats/pattern.", "pattern.a = 'dd.MM.yyyy'", "a DATE", b"02.03.2026\n", "2026-03-02"),
        ("formats/encoding", "encoding = 'windows-1252'", "a VARCHAR", b"\xe4\n", "ä"),
        ("formats/skip_rows", "skip_rows = 1", "a INT", b"1\n2\n", "2"),
        ("csv/header", "header = true", "a INT, b INT", b"b,a\n1,2\n", "2,1"),
        ("csv/delimiter", "delimiter = ';'", "a INT, b INT", b"1;2\n", "1,2"),
        ("csv/quote", "quote = '|'", "a VARCHAR", b"|x|\n", "x"),
        ("csv/null", "'null' = 'NA'", "a INT, b VARCHAR", b"1,NA\n", "1,"),
        ("csv/skip_initial_space", "skip_initial_space = true", "a INT, b VARCHAR", b"1, x\n", "1,x"),
        ("csv/decimal", "decimal = ','", "a DOUBLE", b"1.250\n", "1250.0"),
    ];
    for (id, option, columns, input, expected) in cases {
        check(id, option, expected, |option| {
            decode(input, columns, &format!(", format = 'csv' {option}"))
        });
    }
    check("formats/format", "format = 'raw'", "x", |option| {
        decode(b"x\n", "a VARCHAR", option)
    });
}

#[test]
fn the_options_of_text_formats_decide_what_is_written() {
    #[rustfmt::skip]
    let cases = [
        ("formats/timestamps", "timestamps = 'iso'", "TIMESTAMP '2026-03-02 00:00' AS a", "2026-03-02T00:00:00.000Z"),
        ("formats/pattern.", "pattern.a = 'dd.MM.yyyy'", "DATE '2026-03-02' AS a", "02.03.2026"),
        ("csv/header", "header = true", "n", "n"),
        ("csv/delimiter", "delimiter = ';'", "n, 2 AS b", "1;2"),
        ("csv/quote", "quote = '|'", "'a,b' AS a", "|a,b|"),
        ("csv/null", "'null' = 'NA'", "NULLIF(n, 1) AS a", "NA"),
        ("csv/decimal", "decimal = ','", "n + 0.5 AS a", "\"1,5\""),
        ("all/operation", "operation = 'op'", "n", "1,insert"),
    ];
    let last_line = |path: &Path| lines(path).rsplit(' ').next().unwrap().to_owned();
    for (id, option, expressions, expected) in cases {
        check(id, option, expected, |option| {
            encode(expressions, &format!(", format = 'csv' {option}"), last_line)
        });
    }
}

#[test]
fn a_debezium_type_gives_a_number_its_unit() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("input");
    fs::write(&path, r#"{"op":"c","after":{"id":1,"at":7000}}"#).unwrap();
    check("formats/type.", "'type.at' = 'MicroTimestamp'", "7", |option| {
        let script = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP)
             WITH (connector = 'files', path = '{}', format = 'debezium', bounded = true {option});
             CREATE SINK o WITH (connector = 'blackhole') AS SELECT at FROM t",
            path.display()
        );
        Ok(crate::sql_run::rows(&script, 1).concat())
    });
}

#[cfg(all(feature = "avro", feature = "protobuf"))]
#[test]
fn the_options_of_binary_formats_select_the_schema_and_the_codec() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.proto");
    let messages = r#"syntax = "proto2"; message A { oneof x { int32 a = 1; int32 b = 2 [default = 5]; } }
                      message B { optional int32 b = 1; }"#;
    fs::write(&path, messages).unwrap();
    let schema = format!("schema = '{}'", path.display());
    let job = |option: &str| decode(&[2, 8, 7], "a INT, b INT", &format!(", format = 'protobuf' {option}"));
    check("binary/schema", &schema, "7,", job);

    let with_schema = |option: &str| job(&format!(", {schema} {option}"));
    check("binary/message", "message = 'B'", ",7", with_schema);
    check("binary/json_mapping", "json_mapping = 'legacy'", "7,5", with_schema);

    for (name, codec) in [
        ("none", "\x08null"),
        ("snappy", "\x0csnappy"),
        ("zstd", "\x12zstandard"),
    ] {
        let has_codec = |path: &Path| lines(path).contains(&format!("avro.codec{codec}")).to_string();
        check(
            "file_sink/compression",
            &format!("compression = '{name}'"),
            "true",
            |option| encode("n", &format!(", format = 'avro' {option}"), has_codec),
        );
    }
}

#[test]
fn the_options_of_a_sink_place_its_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    check(
        "all/connector file_sink/path",
        &format!("connector = 'files', path = '{path}'"),
        "0 1",
        |option| write("n", &format!("format = 'csv' {option}")).map(|()| lines(directory.path())),
    );
    check("file_source/path", &format!("path = '{path}/*.csv'"), "0 1", |option| {
        read(
            "n INT",
            &format!("connector = 'files', format = 'csv', bounded = true {option}"),
        )
    });

    let partition = |path: &Path| {
        files(path)[0]
            .parent()
            .unwrap()
            .strip_prefix(path)
            .unwrap()
            .display()
            .to_string()
    };
    check("file_sink/partition_by", "partition_by = 'n'", "n=0", |option| {
        encode("n", option, partition)
    });
    check(
        "file_sink/partition_layout",
        "partition_layout = 'legacy'",
        "a=NULL",
        |option| {
            encode(
                "NULLIF(n, n) AS a",
                &format!(", partition_by = 'a' {option}"),
                partition,
            )
        },
    );

    let mode = |path: &Path| format!("{:o}", files(path)[0].metadata().unwrap().permissions().mode() & 0o777);
    check("file_sink/mode", "mode = '0660'", "660", |option| {
        encode("n", option, mode)
    });
}

#[test]
fn files_roll_by_age_and_by_size() {
    let count_files = |option: &str| {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display();
        let script = format!(
            "CREATE SOURCE s (n INT) WITH (connector = 'files', path = '{root}/*.csv', format = 'csv');
             CREATE SINK o WITH (connector = 'files', path = '{root}/out' {option}) AS SELECT n FROM s"
        );
        let job = Job::start(&script, 1)?;
        for rows in 1..=2 {
            fs::write(format!("{root}/{rows}.csv"), "1\n").unwrap();
            wait("the row", || {
                job.handle
                    .metrics()
                    .into_iter()
                    .find(|(name, step)| name == "o" && step.rows_in == rows)
            });
            job.wait_for_snapshots(5);
        }
        job.drain()?;
        Ok(files(&directory.path().join("out")).len().to_string())
    };
    check("file_sink/roll_ms", "roll_ms = 3600000", "1", count_files);
    check("file_sink/roll_bytes", "roll_bytes = 1", "2", |option| {
        count_files(&format!(", roll_ms = 3600000 {option}"))
    });
}

#[test]
fn only_a_bounded_source_finishes() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a"), "1\n").unwrap();
    let source = format!(
        "connector = 'files', format = 'csv', path = '{}/*'",
        directory.path().display()
    );
    assert_eq!(read("n INT", &format!("{source}, bounded = true")).unwrap(), "1");
    let followed = read_while("n INT", &source, |job| {
        job.wait_for_snapshots(3);
        fs::write(directory.path().join("b"), "2\n").unwrap();
        job.drain()
    });
    assert_eq!(followed.unwrap(), "1 2");
}

#[test]
fn a_directory_that_cannot_be_listed_is_a_problem_until_it_is_repaired() {
    for name in ["*.csv", "1.csv"] {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display();
        let add = |partition: &str| {
            fs::create_dir(format!("{root}/{partition}")).unwrap();
            fs::write(format!("{root}/{partition}/1.csv"), format!("{partition}\n")).unwrap();
        };
        add("a");
        // A link to itself is unreadable even for root.
        std::os::unix::fs::symlink("b", format!("{root}/b")).unwrap();
        let source = format!("connector = 'files', format = 'csv', path = '{root}/*/{name}'");
        let running = crate::sql_run::start(
            &format!(
                "CREATE SOURCE s (a VARCHAR) WITH ({source}); CREATE SINK o WITH (connector = 'print') AS SELECT a FROM s"
            ),
            1,
            None,
        );
        let problem = || running.handle.problems().pop().and_then(|(_, problem)| problem);
        assert!(wait("the problem", problem).contains(&format!("{root}/b")));
        running.wait_for_commits("o", 1);

        fs::remove_file(format!("{root}/b")).unwrap();
        add("b");
        running.wait("the recovery", |_| problem().is_none());
        assert_eq!(running.drain(), ["a", "b"]);
    }
}
