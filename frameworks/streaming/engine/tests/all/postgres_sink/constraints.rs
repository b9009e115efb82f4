//! Tests of epochs that are valid as a whole, but not in the order in which the sink first writes them.

use proffer_stream_engine::changes::{DELETE, INSERT};
use proffer_test_postgres::Postgres;

use super::commits::{KEYED, apply, commit, stage, started};

const CASCADE: &str = "CREATE TABLE orders (id bigint REFERENCES users ON DELETE CASCADE)";
const NO_ACTION: &str = "CREATE TABLE orders (id bigint REFERENCES users)";

#[test]
#[ignore = "run by .ci/run databases"]
fn rows_hand_over_and_swap_unique_values() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE TYPE seat AS ENUM ('0', '1', '2', '3', '4', '5', '6', '7', '8', '9')");
    let number: fn(i64) -> String = |n| n.to_string();
    let mail: fn(i64) -> String = |n| format!("{n}@example.com");
    for (definition, more, value) in [
        ("text NOT NULL UNIQUE CHECK (mail LIKE '%@%')", CASCADE, mail),
        (
            "text NOT NULL",
            &*format!("{CASCADE}; CREATE UNIQUE INDEX ON users (lower(mail))"),
            mail,
        ),
        ("int NOT NULL UNIQUE", CASCADE, number),
        ("uuid NOT NULL UNIQUE", CASCADE, |n| {
            format!("00000000-0000-0000-0000-00000000000{n}")
        }),
        ("date NOT NULL UNIQUE", CASCADE, |n| format!("2026-01-1{n}")),
        ("seat UNIQUE", CASCADE, number),
        // These have no free value, so their rows are deleted and inserted again.
        ("seat NOT NULL UNIQUE", NO_ACTION, number),
        ("int NOT NULL UNIQUE CHECK (mail < 7)", NO_ACTION, number),
        (
            "int4range NOT NULL, EXCLUDE USING gist (mail WITH &&)",
            NO_ACTION,
            |n| format!("[{n},{})", n + 1),
        ),
    ] {
        postgres.run(&format!(
            "SET client_min_messages = warning; DROP TABLE IF EXISTS orders, users;
             CREATE TABLE users (id bigint PRIMARY KEY, note text, mail {definition}); {more}"
        ));
        let sink = &mut *started(&postgres, KEYED, 1);
        let mut write = |values: &[i64]| {
            let values: Vec<String> = values.iter().copied().map(value).collect();
            let rows: Vec<_> = values
                .iter()
                .zip(0..)
                .map(|(value, id)| (INSERT, id, &**value))
                .collect();
            apply(sink, &rows);
            let stored = postgres.run("SELECT mail FROM users ORDER BY id");
            assert_eq!(stored.lines().collect::<Vec<_>>(), values, "{definition}");
        };
        write(&[0, 1, 2, 3, 4]);
        postgres.run("UPDATE users SET note = id; INSERT INTO orders SELECT id FROM users");
        // A chain, a swap with a cycle of three, and a new row that takes a released value.
        write(&[1, 2, 3, 4, 5]);
        write(&[2, 1, 4, 5, 3]);
        write(&[1, 2, 4, 5, 6, 3]);
        let others = "SELECT count(*) FROM users JOIN orders USING (id) WHERE note = id::text";
        assert_eq!(postgres.run(others), "5\n", "{definition}");
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_swap_never_deletes_rows_of_another_table() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        "CREATE TABLE users (id bigint PRIMARY KEY, mail boolean NOT NULL UNIQUE); {CASCADE};
         INSERT INTO users VALUES (1, true), (2, false); INSERT INTO orders VALUES (1)"
    ));
    let sink = &mut *started(&postgres, KEYED, 1);
    let handle = stage(sink, &[(INSERT, 1, "false"), (INSERT, 2, "true")]);
    assert!(commit(sink, &handle).unwrap_err().contains("users_mail_key"));
    postgres.run("ALTER TABLE users DROP CONSTRAINT users_mail_key, ADD UNIQUE (mail) DEFERRABLE");
    commit(sink, &handle).unwrap();
    assert_eq!(postgres.run("TABLE users ORDER BY 1; TABLE orders"), "1|f\n2|t\n1\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn deletes_wait_for_updates_and_ignore_impossible_keys() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TABLE users (id bigint PRIMARY KEY, mail bigint REFERENCES users); INSERT INTO users VALUES (1, 1), (2, 1);
         CREATE TABLE devices (id bigint NOT NULL, mail inet PRIMARY KEY); INSERT INTO devices VALUES (1, '::1')",
    );
    apply(
        &mut *started(&postgres, KEYED, 1),
        &[(DELETE, 1, "1"), (INSERT, 2, "2")],
    );
    let sink = &mut *started(&postgres, &[("table", "devices"), ("key", "mail")], 1);
    apply(
        sink,
        &[
            (DELETE, 0, "::1"),
            (DELETE, 0, "::2"),
            (DELETE, 0, "no address"),
            (DELETE, 0, "\0"),
        ],
    );
    assert_eq!(postgres.run("TABLE users; TABLE devices"), "2|2\n");
}
