//! Tests of the commit protocol, through the `Sink` trait.

use std::sync::Arc;
use std::thread;

use arrow_array::{ArrayRef, Int8Array, Int64Array, StringArray};
use proffer_errors::with_causes;
use proffer_stream_engine::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use proffer_stream_engine::changes::{self, DELETE, INSERT, UPDATE_AFTER, UPDATE_BEFORE};
use proffer_stream_engine::connect::{self, ConnectError, Sink, SinkContext};
use proffer_test_kafka::wait_for;

use proffer_test_postgres::Postgres;

pub(super) const KEYED: &[(&str, &str)] = &[("table", "users"), ("key", "id")];
const APPENDING: &[(&str, &str)] = &[("table", "log")];

fn server() -> Option<Postgres> {
    let postgres = Postgres::start()?;
    postgres
        .run("CREATE TABLE users (id bigint PRIMARY KEY, mail text UNIQUE); CREATE TABLE log (id bigint, mail text)");
    Some(postgres)
}

fn schema() -> SchemaRef {
    let fields = [("id", DataType::Int64), ("mail", DataType::Utf8)];
    Arc::new(Schema::new(
        fields.map(|(name, kind)| Field::new(name, kind, true)).to_vec(),
    ))
}

/// Opens a sink of an attempt. All attempts but the first restore a snapshot.
pub(super) fn open(postgres: &Postgres, options: &[(&str, &str)], attempt: u64) -> Box<dyn Sink> {
    let server = postgres
        .option_pairs()
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value));
    let own = options.iter().map(|(key, value)| (key.to_string(), value.to_string()));
    let context = SinkContext {
        job: "job".to_owned(),
        attempt,
        sink: "out".to_owned(),
        index: 0,
        peers: 1,
        restored: attempt - 1,
    };
    connect::open_sink(&schema(), &server.chain(own).collect(), &context).unwrap()
}

pub(super) fn started(postgres: &Postgres, options: &[(&str, &str)], attempt: u64) -> Box<dyn Sink> {
    let mut sink = open(postgres, options, attempt);
    finish(|| sink.sweep()).unwrap();
    sink
}

fn batch(rows: &[(i8, i64, &str)]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1))),
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| row.2))),
        Arc::new(Int8Array::from_iter_values(rows.iter().map(|row| row.0))),
    ];
    RecordBatch::try_new(changes::with(&schema()), columns).unwrap()
}

pub(super) fn stage(sink: &mut dyn Sink, rows: &[(i8, i64, &str)]) -> Vec<u8> {
    sink.write(&batch(rows)).unwrap();
    sink.prepare(1).unwrap().unwrap()
}

pub(super) fn finish(mut call: impl FnMut() -> Result<(), ConnectError>) -> Result<(), String> {
    wait_for("the end of a transaction", || match call() {
        Err(ConnectError::Busy) => None,
        result => Some(result.map_err(|error| with_causes(&error))),
    })
}

pub(super) fn commit(sink: &mut dyn Sink, handle: &[u8]) -> Result<(), String> {
    finish(|| sink.commit(handle))
}

pub(super) fn apply(sink: &mut dyn Sink, rows: &[(i8, i64, &str)]) {
    let handle = stage(sink, rows);
    commit(sink, &handle).unwrap();
}

#[test]
#[ignore = "run by .ci/run databases"]
fn an_epoch_applies_the_last_change_of_each_key_with_deletes_first() {
    let Some(postgres) = server() else { return };
    let users = || postgres.run("SELECT * FROM users ORDER BY id");
    let sink = &mut *started(&postgres, KEYED, 1);
    let handle = stage(
        sink,
        &[
            (INSERT, 5, "ada"),
            (INSERT, 6, "bo"),
            (INSERT, 7, "cy"),
            (DELETE, 7, "cy"),
        ],
    );
    assert_eq!(users(), "");
    commit(sink, &handle).unwrap();
    assert_eq!(users(), "5|ada\n6|bo\n");

    // Deleting the user 6 would violate this constraint.
    postgres.run("CREATE TABLE orders (id bigint REFERENCES users); INSERT INTO orders VALUES (6)");
    sink.write(&batch(&[(INSERT, 2, "ada"), (DELETE, 6, "bo"), (INSERT, 6, "b")]))
        .unwrap();
    apply(
        sink,
        &[(UPDATE_AFTER, 6, "bob"), (UPDATE_BEFORE, 6, "b"), (DELETE, 5, "ada")],
    );
    assert_eq!(users(), "2|ada\n6|bob\n");
    assert_eq!(sink.prepare(3).unwrap(), None);

    // A violated constraint is named, and the commit succeeds once the cause is gone.
    let handle = stage(sink, &[(INSERT, 1, "new"), (INSERT, 3, "bob")]);
    let error = commit(sink, &handle).unwrap_err();
    assert!(
        error.contains(r#"unique constraint "users_mail_key" (Key (mail)=(bob)"#),
        "{error}"
    );
    assert!(matches!(
        sink.write(&batch(&[(INSERT, 9, "")])),
        Err(ConnectError::Busy)
    ));
    assert_eq!(users(), "2|ada\n6|bob\n");
    postgres.run("UPDATE users SET mail = 'rob' WHERE id = 6");
    commit(sink, &handle).unwrap();
    assert_eq!(users(), "1|new\n2|ada\n3|bob\n6|rob\n");

    let error = sink
        .write(&batch(&[(INSERT, 8, "fine"), (INSERT, 9, "a\0b")]))
        .unwrap_err();
    assert!(
        with_causes(&error).contains("mail is text with a NUL character; to send such rows to another sink"),
        "{error}"
    );
    assert_eq!(sink.prepare(4).unwrap(), None);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_handle_is_applied_once_and_old_attempts_are_fenced() {
    let Some(postgres) = server() else { return };
    let log = || postgres.run("SELECT string_agg(mail, ' ' ORDER BY id) FROM log");
    let old = &mut *started(&postgres, APPENDING, 1);
    let savepoint = stage(old, &[(INSERT, 1, "a")]);
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| commit(&mut *open(&postgres, APPENDING, 1), &savepoint).unwrap());
        }
    });
    commit(old, &savepoint).unwrap();
    assert_eq!(log(), "a\n");

    let late = stage(old, &[(INSERT, 2, "b")]);
    let new = &mut *started(&postgres, APPENDING, 2);
    assert!(commit(old, &late).unwrap_err().contains("attempt 1 is fenced"));
    assert_eq!(log(), "a\n");
    commit(new, &late).unwrap();
    commit(new, &late).unwrap();
    assert_eq!(log(), "a b\n");

    // A restart from an older savepoint skips its handle, and writes the later epochs again.
    let rewound = &mut *started(&postgres, APPENDING, 3);
    commit(rewound, &savepoint).unwrap();
    apply(rewound, &[(INSERT, 2, "b")]);
    assert_eq!(log(), "a b b\n");
    assert!(finish(|| new.sweep()).unwrap_err().contains("attempt 2 is fenced"));

    // A job that runs again without state repeats its attempt and epoch numbers. Old writers are forgotten.
    postgres.run("UPDATE proffer_commits SET updated_at = now() - interval '91 days'");
    apply(&mut *started(&postgres, APPENDING, 1), &[(INSERT, 3, "c")]);
    assert_eq!(log(), "a b b c\n");
    assert_eq!(
        postgres.run("SELECT attempt FROM proffer_commits WHERE writer <> '' ORDER BY 1"),
        "1\n2\n3\n"
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_handle_of_version_1_is_committed_to_its_own_table() {
    const HEADER: &str = r#"{"writer":"w","sequence":4,"target":{"table":{"schema":"public","name":"users"},
        "commit_table":{"schema":null,"name":"proffer_commits"},"columns":[["mail",25],["id",23]],"key":[1]}}"#;
    const DELETES: &[u8] = b"\0\x01\0\0\0\x04\0\0\0\x07";
    const ROWS: &[u8] = b"\0\x02\0\0\0\x03ada\0\0\0\x04\0\0\0\x08";
    let mut handle = vec![1];
    for part in [HEADER.as_bytes(), DELETES, ROWS] {
        handle.extend((part.len() as u32).to_le_bytes());
        handle.extend(part);
    }
    let Some(postgres) = server() else { return };
    postgres.run("INSERT INTO users VALUES (7, 'ada')");
    let sink = &mut *open(&postgres, APPENDING, 2);
    commit(sink, &handle).unwrap();
    apply(sink, &[(INSERT, 1, "a")]);
    assert_eq!(postgres.run("TABLE users; TABLE log"), "8|ada\n1|a\n");
    for length in 0..handle.len() {
        assert!(commit(sink, &handle[..length]).unwrap_err().contains("corrupt"));
    }
    handle[0] = 2;
    assert!(commit(sink, &handle).unwrap_err().contains("newer release"));
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_table_that_cannot_be_written_is_reported_at_the_start() {
    let Some(postgres) = server() else { return };
    postgres.run(
        "CREATE TABLE narrow (id bigint, post text); CREATE TABLE flags (id boolean, mail text);
         CREATE ROLE guest LOGIN; GRANT SELECT, INSERT, UPDATE ON users TO guest",
    );
    let guest = ("user", "guest");
    for (options, expected) in [
        (&[("table", "missing")][..], r#"has no table "missing""#),
        (&[("table", "nowhere.users")], r#"has no table "nowhere"."users""#),
        (
            &[("table", "narrow")],
            r#"has no column "mail"; its columns are "id", "post""#,
        ),
        (
            &[("table", "flags")],
            r#"column "id" is of type boolean but expression is of type bigint"#,
        ),
        (
            &[("table", "log"), ("key", "id")],
            "no primary key or unique constraint on exactly (id)",
        ),
        (&[("table", "users"), ("key", "id, mail")], "on exactly (id, mail)"),
        (
            &[("table", "log"), ("database", "other")],
            r#"database "other" does not exist"#,
        ),
        (&[("table", "log"), ("tls", "true")], "the server does not accept TLS"),
        (&[("table", "log"), guest], "permission denied for table log"),
        (
            &[("table", "users"), guest],
            r#"failed to create the commit table "proffer_commits""#,
        ),
    ] {
        let mut sink = open(&postgres, options, 1);
        let error = finish(|| sink.sweep()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    // An existing commit table needs no CREATE privilege, and upserts no DELETE privilege.
    let options = [KEYED, &[("commit_table", "public.\"Commits\"")]].concat();
    started(&postgres, &options, 1);
    postgres.run(r#"GRANT ALL ON "Commits" TO guest"#);
    apply(
        &mut *started(&postgres, &[&options, &[guest][..]].concat(), 1),
        &[(INSERT, 1, "a")],
    );
    assert_eq!(postgres.run("TABLE users"), "1|a\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn tls_and_passwords_are_verified() {
    let Some(postgres) = Postgres::builder().tls().password("correct horse").start() else {
        return;
    };
    postgres.run("CREATE TABLE log (id bigint, mail text)");
    let sink = &mut *started(&postgres, APPENDING, 1);
    apply(sink, &[(INSERT, 1, "a")]);
    let encrypted = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'proffer'";
    assert_eq!(postgres.run(&format!("{encrypted}; TABLE log")), "t\n1|a\n");

    let directory = tempfile::tempdir().unwrap();
    let (password, ca) = (directory.path().join("password"), directory.path().join("ca.pem"));
    std::fs::write(&password, "wrong horse").unwrap();
    let other = rcgen::generate_simple_self_signed([postgres.host.to_string()]).unwrap();
    std::fs::write(&ca, proffer_test_postgres::pem("CERTIFICATE", other.cert.der())).unwrap();
    for (option, expected) in [
        (
            ("password_file", password.to_str().unwrap()),
            "password authentication failed",
        ),
        (("tls.ca", ca.to_str().unwrap()), "is not trusted"),
    ] {
        let mut sink = open(&postgres, &[APPENDING[0], option], 1);
        let error = finish(|| sink.sweep()).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!format!("{error} {sink:?}").contains("horse"));
    }
}
