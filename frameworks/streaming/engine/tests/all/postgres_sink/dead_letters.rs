//! Tests of the rows that a table rejects, with the option `dead_letter`.

use std::fs;

use proffer_stream_engine::changes::{DELETE, INSERT};
use proffer_stream_engine::connect::Sink;
use proffer_stream_engine::dataflow::LAST;
use proffer_stream_engine::local::Outcome;
use proffer_test_postgres::{PgBouncer, Postgres};

use super::commits::{KEYED, commit, finish, open, stage};
use super::{Job, run};

const LETTERS: &str = "CREATE TABLE letters (source text, reason text, place text, record text, at timestamptz)";

fn started(postgres: &Postgres, options: &[(&str, &str)], attempt: u64) -> Box<dyn Sink> {
    let mut sink = open(postgres, options, attempt);
    sink.enable_dead_letters();
    finish(|| sink.sweep()).unwrap();
    sink
}

/// Commits a handle, and returns the sorted records and reasons of its dead letters.
fn dead_letters(sink: &mut dyn Sink, handle: &[u8]) -> Vec<String> {
    commit(sink, handle).unwrap();
    let rejected = sink.take_rejected().into_iter();
    let text = rejected.map(|rejected| format!("{} {}", String::from_utf8(rejected.record).unwrap(), rejected.reason));
    let mut text: Vec<String> = text.collect();
    text.sort();
    text
}

#[test]
#[ignore = "run by .ci/run databases"]
fn rejected_rows_replace_their_keys_and_are_found_again_after_a_restart() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0");
    let run = |statements: &str| {
        let output = postgres
            .psql()
            .args(["-d", "latin", "-c", statements])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(
        "CREATE TABLE users (id bigint PRIMARY KEY, mail varchar(5) NOT NULL UNIQUE CONSTRAINT polite CHECK (mail <> 'rude'));
         CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           IF TG_OP = 'DELETE' THEN RAISE 'protected'; END IF; NEW.mail = NULLIF(NEW.mail, ''); RETURN NEW; END $$;
         CREATE TRIGGER writes BEFORE INSERT ON users FOR EACH ROW EXECUTE FUNCTION guard();
         CREATE TRIGGER deletes BEFORE DELETE ON users FOR EACH ROW WHEN (OLD.id = 10) EXECUTE FUNCTION guard();
         INSERT INTO users SELECT id, id FROM generate_series(1, 11) id",
    );
    let options = [KEYED, &[("database", "latin")]].concat();
    let sink = &mut *started(&postgres, &options, 1);
    let good: Vec<String> = (100..400).map(|id| id.to_string()).collect();
    let mut rows: Vec<_> = good.iter().zip(100..).map(|(mail, id)| (INSERT, id, &**mail)).collect();
    // The users 5 and 6 swap, 7 takes a value that stays in use, and 8 takes the old value of 7.
    let updates = ["too long", "rude", "", "€", "6", "5", "9", "7"];
    rows.extend(updates.iter().zip(1..).map(|(mail, id)| (INSERT, id, *mail)));
    rows.extend([(DELETE, 10, ""), (DELETE, 11, "")]);
    let handle = stage(sink, &rows);
    let expected = [
        r#"{"id":1,"mail":"too long"} value too long for type character varying(5)"#,
        r#"{"id":10} cannot delete: protected"#,
        r#"{"id":2,"mail":"rude"} new row for relation "users" violates check constraint "polite""#,
        r#"{"id":3,"mail":""} null value in column "mail" of relation "users" violates not-null constraint"#,
        r#"{"id":4,"mail":"€"} a character has no equivalent in the encoding of the database"#,
        r#"{"id":7,"mail":"9"} duplicate key value violates unique constraint "users_mail_key""#,
    ];
    assert_eq!(dead_letters(sink, &handle), expected);
    assert_eq!(dead_letters(&mut *started(&postgres, &options, 2), &handle), expected);
    assert_eq!(
        run("SELECT * FROM users WHERE id < 100 ORDER BY 1; SELECT count(*) FROM users"),
        "5|6\n6|5\n8|7\n9|9\n10|10\n305\n"
    );

    // The outdated row stays if its delete would cascade.
    run("CREATE TABLE orders (id bigint REFERENCES users ON DELETE CASCADE); INSERT INTO orders VALUES (5)");
    let sink = &mut *started(&postgres, &options, 3);
    let handle = stage(sink, &[(INSERT, 5, "rude")]);
    assert_eq!(dead_letters(sink, &handle).len(), 1);
    assert_eq!(run("SELECT mail FROM users JOIN orders USING (id)"), "6\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn adding_the_option_unblocks_a_job_whose_snapshot_has_the_row() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(LETTERS);
    for is_bounded in [false, true] {
        postgres.run(
            "DROP TABLE IF EXISTS devices; TRUNCATE letters; CREATE TABLE devices (id int PRIMARY KEY, address inet)",
        );
        let directory = tempfile::tempdir().unwrap();
        let (input, store) = (directory.path().display(), directory.path().join("store"));
        let server = postgres.options();
        let script = |option: &str| {
            format!(
                "CREATE SOURCE input (id INT, address VARCHAR) WITH (connector = 'files', path = '{input}/*.csv', format = 'csv', bounded = {is_bounded});
                 CREATE SINK devices WITH ({server}, table = 'devices', key = 'id' {option}) AS SELECT * FROM input;
                 CREATE SINK letters WITH ({server}, table = 'letters')"
            )
        };
        fs::write(directory.path().join("1.csv"), "1,::1\n2,nowhere\n3,::3\n").unwrap();
        let job = Job::start(&script(""), 2, Some(&store));
        job.wait("the failed commit", || job.handle.permanent_problem().is_some());
        job.wait("the last snapshot", || !is_bounded || job.handle.committed() == LAST);
        let problem = job.handle.permanent_problem().unwrap().1;
        assert!(
            problem.contains("\"nowhere\"; to send such rows to another sink, add dead_letter"),
            "{problem}"
        );
        job.kill();

        let script = script(", dead_letter = 'letters'");
        let job = Job::start(&script, 3, Some(&store));
        let mut expected = "1\n3\n".to_owned();
        if !is_bounded {
            job.wait("the count", || {
                job.handle.dropped_rows().iter().any(|rows| rows.vertex == "devices")
            });
            job.wait("the dead letter", || {
                postgres.run("SELECT count(*) FROM letters") == "1\n"
            });
            // The worker rejects this update itself.
            fs::write(directory.path().join("2.csv"), "3,\0\n").unwrap();
            job.wait("the delete", || postgres.run("SELECT count(*) FROM devices") == "1\n");
            job.handle.drain();
            expected = "1\n".to_owned();
        }
        assert_eq!(job.end(), Ok(Outcome::Finished));
        assert_eq!(Job::start(&script, 1, Some(&store)).end(), Ok(Outcome::Finished));
        expected += "devices|invalid input syntax for type inet|table \"devices\"|{\"id\":2,\"address\":\"nowhere\"}\n";
        if !is_bounded {
            expected +=
                "devices|address is text with a NUL character|table \"devices\"|{\"id\":3,\"address\":\"\\u0000\"}\n";
        }
        let tables = "SELECT id FROM devices ORDER BY 1; SELECT source, reason, place, record FROM letters ORDER BY 4";
        assert_eq!(postgres.run(tables), expected);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn each_row_is_written_or_a_dead_letter_exactly_once_despite_kills() {
    let Some(postgres) = Postgres::start() else { return };
    let Some(pooler) = PgBouncer::start(&postgres) else {
        return;
    };
    postgres.run(&format!(
        "{LETTERS}; CREATE TABLE log (n bigint UNIQUE CHECK (n % 10 <> 0))"
    ));
    let (server, store) = (pooler.options(), tempfile::tempdir().unwrap());
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1500, rate = 500);
         CREATE SINK log WITH ({server}, table = 'log', dead_letter = 'letters') AS SELECT * FROM numbers;
         CREATE SINK letters WITH ({server}, table = 'letters')"
    );
    let count = || postgres.run("SELECT count(*) FROM log").trim().parse::<u32>().unwrap();
    for workers in [2, 1, 3] {
        let (before, job) = (count(), Job::start(&script, workers, Some(store.path())));
        job.wait("more rows", || count() > before || before == 1350);
        job.kill();
    }
    assert_eq!(Job::start(&script, 2, Some(store.path())).end(), Ok(Outcome::Finished));
    let letters = "SELECT count(*), count(DISTINCT record), count(DISTINCT reason) FROM letters";
    assert_eq!((count(), &*postgres.run(letters)), (1350, "150|150|1\n"));
    assert_eq!(pooler.leftovers(), "");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_foreign_key_waits_for_other_sinks_before_it_rejects_a_row() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        "{LETTERS}; CREATE TABLE users (id int PRIMARY KEY);
         CREATE TABLE orders (id int REFERENCES users INITIALLY DEFERRED, n numeric, at timestamptz, day date, tags text[]);
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(2); RETURN NEW; END $$;
         CREATE TRIGGER slow AFTER INSERT ON users FOR EACH ROW EXECUTE FUNCTION slow()"
    ));
    let server = postgres.options();
    run(&format!(
        "CREATE SINK users WITH ({server}, table = 'users') AS SELECT * FROM (VALUES (1)) AS t (id);
         CREATE SINK orders WITH ({server}, table = 'orders', dead_letter = 'letters') AS
         SELECT id, CAST(1.5 AS DECIMAL(3, 2)) AS n, TIMESTAMP '2026-03-01 12:00:00.5' AS \"at\", DATE '2026-03-01' AS \"day\",
           ARRAY['a', 'b'] AS tags FROM (VALUES (1), (2)) AS t (id);
         CREATE SINK letters WITH ({server}, table = 'letters')"
    ));
    assert_eq!(
        postgres.run("SELECT id FROM orders; SELECT record FROM letters WHERE reason LIKE '%foreign key%'"),
        "1\n{\"id\":2,\"n\":\"1.50\",\"at\":\"2026-03-01T12:00:00.500\",\"day\":\"2026-03-01\",\"tags\":[\"a\",\"b\"]}\n"
    );
}
