//! The options of the generator.

use std::fs;

use super::harness::{Job, check, files, read, read_while};

#[test]
fn the_options_of_the_generator_decide_its_rows() {
    #[rustfmt::skip]
    let cases = [
        ("generator/kind", "kind = 'sequence'", "n INT", "", "0 1"),
        ("generator/keys", "keys = 1", "auction BIGINT", ", kind = 'bids'", "0 0"),
        ("generator/table", "table = 'person'", "id BIGINT", ", kind = 'nexmark'", "1000 1001"),
        ("generator/event_rate", "event_rate = 1", "date_time TIMESTAMP", ", kind = 'nexmark', table = 'person'",
         "1436918400000 1436918450000"),
        ("generator/fields.", "fields.n.kind = 'sequence', fields.n.start = 5, fields.n.step = 2", "n INT", "", "5 7"),
        ("generator/fields.", "fields.n.min = 700, fields.n.max = 700", "n INT", "", "700 700"),
    ];
    for (id, option, columns, others, expected) in cases {
        check(id, option, expected, |option| {
            read(columns, &format!("connector = 'generator', rows = 2 {others} {option}"))
        });
    }
    check("generator/fields.", "fields.a.length = 3", "3", |option| {
        read("a VARCHAR", &format!("connector = 'generator', rows = 1 {option}")).map(|text| text.len().to_string())
    });
}

#[test]
fn splits_are_generated_by_different_workers() {
    check("generator/splits", "splits = 2", "1", |option| {
        let output = tempfile::tempdir().unwrap();
        let script = format!(
            "CREATE SOURCE s (n INT) WITH (connector = 'generator', rows = 2 {option});
             CREATE SINK o WITH (connector = 'files', path = '{}') AS SELECT n FROM s",
            output.path().display()
        );
        Job::start(&script, 2)?.finish()?;
        Ok(fs::read_to_string(&files(output.path())[0])
            .unwrap()
            .lines()
            .count()
            .to_string())
    });
}

#[test]
fn the_rate_holds_rows_back_and_their_number_ends_the_job() {
    let source = "connector = 'generator', kind = 'sequence', rows = 3";
    assert_eq!(read("n INT", source).unwrap(), "0 1 2");
    let rows = read_while("n INT", &format!("{source}, rate = '0.0001'"), Job::drain).unwrap();
    assert!(!rows.contains('1'), "{rows}");
}
