//! Tests of the examples that exist only as SQL scripts.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;

use proffer_stream_engine::local::{Handle, Outcome};

use crate::harness::{Script, follow, lines, quick, until};

/// Formats the timestamp `ms` milliseconds after the start of a fixed day.
fn moment(ms: u64) -> String {
    let (hours, minutes, seconds) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1_000 % 60);
    format!("2026-03-01T{hours:02}:{minutes:02}:{seconds:02}.{:03}Z", ms % 1_000)
}

#[test]
fn the_script_that_needs_no_files_runs_to_its_end() {
    let outcome = Script::read("bids.sql", &[]).run(quick(1), &Handle::default());
    assert_eq!(outcome, Outcome::Finished);
}

#[test]
fn an_order_has_the_payments_of_its_hour() {
    const HOUR: u64 = 3_600_000;
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let (mut orders, mut payments, mut expected) = (String::new(), Vec::new(), Vec::new());
    for id in 0..500 {
        // One order every 30 s, with each pair swapped.
        let ordered = (id ^ 1) * 30_000;
        let total = format!("{}.{:02}", id * 7 % 300, id * 31 % 100);
        let (customer, time) = (format!("c{}", id % 40), moment(ordered));
        writeln!(
            orders,
            r#"{{"id": {id}, "customer": "{customer}", "total": {total}, "at": "{time}"}}"#
        )
        .unwrap();
        let after: &[u64] = match id % 5 {
            0 => &[],
            1 => &[0],
            2 => &[HOUR],
            3 => &[HOUR + 1],
            _ => &[60_000, 1_800_000],
        };
        let mut paid = Vec::new();
        for after in after {
            let time = ordered + after;
            payments.push((time, format!("{id},{total},{}", moment(time))));
            if *after <= HOUR {
                paid.push(format!(r#""paid":{total},"at":"{}""#, moment(time)));
            }
        }
        if paid.is_empty() {
            paid.push(r#""paid":null,"at":null"#.to_owned());
        }
        let order = format!(r#"{{"id":{id},"customer":"{customer}","total":{total}"#);
        expected.extend(paid.iter().map(|paid| format!("{order},{paid}}}")));
    }
    payments.sort();
    let payments = payments
        .iter()
        .fold("order_id,amount,at\n".to_owned(), |text, (_, line)| text + line + "\n");
    fs::write(at("orders.json"), orders).unwrap();
    fs::write(at("payments.csv"), payments).unwrap();

    let values = [
        ("orders", at("orders.json")),
        ("payments", at("payments.csv")),
        ("out", at("paid")),
    ];
    Script::read("paid.sql", &values).run(quick(2), &Handle::default());
    expected.sort();
    assert_eq!(lines(&dir.path().join("paid")), expected);
}

#[test]
fn late_visits_are_counted_for_a_minute_and_then_put_aside() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let mut log = OpenOptions::new().create(true).append(true).open(at("visits")).unwrap();
    let mut visit = |page: &str, second: u64| {
        writeln!(log, r#"{{"page": "{page}", "at": "{}"}}"#, moment(second * 1_000)).unwrap();
    };
    let count = |minute: u64, page: &str, visits: u64| {
        format!(
            r#"{{"minute":"{}","page":"{page}","visits":{visits}}}"#,
            moment(minute * 60_000)
        )
    };
    let counted = |line: String| until(&line, || lines(&dir.path().join("out/counts")).contains(&line));
    let script = Script::read("late.sql", &[("visits", at("visits")), ("out", at("out"))]);
    follow(
        |handle| script.run(quick(2), handle),
        || {
            visit("/", 10);
            visit("/about", 59);
            visit("/", 70);
            counted(count(0, "/", 1));
            // The first minute's result was already emitted, but this visit still belongs to it.
            visit("/", 20);
            counted(count(0, "/", 2));
            visit("/", 200);
            counted(count(1, "/", 1));
            visit("/about", 30);
        },
    );
    let counts = [
        count(0, "/", 1),
        count(0, "/", 2),
        count(0, "/about", 1),
        count(1, "/", 1),
        count(3, "/", 1),
    ];
    assert_eq!(lines(&dir.path().join("out/counts")), counts);
    let too_late = format!(r#"{{"page":"/about","at":"{}"}}"#, moment(30_000));
    assert_eq!(lines(&dir.path().join("out/too-late")), [too_late]);
}
