//! Outages, logins, TLS and options of the schema registry.

use std::{fs, thread};

use proffer_errors::with_causes;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use super::avro::{ORDER_V1, ORDER_V2, orders};
use super::{Peers, read_rows, wait_for};
use crate::sql_run::start;
use proffer_test_postgres::pem;

/// Waits for a reported problem that contains `text`, and returns it.
fn wait_for_problem(handle: &Handle, text: &str) -> String {
    wait_for(text, || {
        let mut problems = handle.problems().into_iter().filter_map(|(_, problem)| problem);
        problems.find(|problem| problem.contains(text))
    })
}

fn script(options: &str) -> String {
    format!(
        "CREATE SOURCE orders (id BIGINT) WITH ({options}); CREATE SINK out WITH (connector = 'print') AS SELECT * FROM orders"
    )
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_source_waits_for_the_registry_even_across_a_restart_and_a_drain() {
    let Some(mut peers) = Peers::start(None) else { return };
    let (old, new) = (
        orders(&mut peers, ORDER_V1, "[1, 3]"),
        orders(&mut peers, ORDER_V2, "[2]"),
    );
    peers.produce("orders", [old[0].clone()]);
    let (script, store) = (script(&peers.with("orders", "avro")), tempfile::tempdir().unwrap());
    let running = start(&script, 1, Some(store.path()));
    running.wait_for("orders", 1);
    peers.eval::<()>("setattr(Registry, 'failure', 'drop')");
    peers.produce("orders", [new[0].clone(), old[1].clone()]);
    let expected = format!(
        "failed to fetch schema 2 from the schema registry at {}",
        peers.registry
    );
    wait_for_problem(&running.handle, &expected);
    let committed = running.handle.committed();
    running.wait("a snapshot", |handle| handle.committed() > committed + 2);
    running.stop();

    peers.eval::<()>("setattr(Registry, 'failure', 503)");
    let running = start(&script, 1, Some(store.path()));
    wait_for_problem(&running.handle, "503 Service Unavailable: failure on request");
    running.handle.drain();
    peers.eval::<()>("setattr(Registry, 'failure', None)");
    assert_eq!(running.drain(), ["2", "3"]);
}

#[test]
fn an_unknown_id_holds_the_partition_until_it_is_registered() {
    let Some(mut peers) = Peers::start(None) else { return };
    let record = peers
        .records(&format!("write_bare_avro({ORDER_V2:?}, [dict(store='a', id=7)])"))
        .remove(0);
    peers.produce("orders", [[&[0, 0, 0, 0, 1], &record[..]].concat()]);
    let running = start(&script(&peers.with("orders", "avro")), 1, None);
    wait_for_problem(&running.handle, "set registry.unknown_id = 'reject'");
    assert_eq!(
        peers.eval::<u32>(&format!("register_avro('orders-value', {ORDER_V2:?})")),
        1
    );
    assert_eq!(running.drain(), ["7"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_sink_waits_for_the_registry_and_fails_if_its_schema_is_refused() {
    let Some(mut peers) = Peers::start(None) else { return };
    peers.create("out");
    peers.produce("in", [br#"{"n":1}"#.to_vec()]);
    peers.eval::<()>("setattr(Registry, 'failure', 500)");
    let (source, sink) = (peers.bare("in", "json"), peers.with("out", "avro"));
    let plan = sql::plan(&format!(
        "CREATE SOURCE s (n INT) WITH ({source}, end = 'latest');
         CREATE SINK out WITH ({sink}, registry.subject = 'a/b c') AS SELECT * FROM s"
    ));
    let (plan, handle) = (plan.unwrap(), Handle::default());
    let job = thread::spawn({
        let handle = handle.clone();
        move || Local::new("job", 2).run(move || plan.graph().unwrap(), &handle)
    });
    wait_for_problem(&handle, "failed to register the schema of subject a/b c");
    peers.eval::<()>("setattr(Registry, 'failure', None)");
    assert_eq!(job.join().unwrap().unwrap(), Outcome::Finished);
    assert_eq!(read_rows("n INT", &sink), ["1"]);

    let write = |peers: &Peers, topic: &str, columns: &str, more: &str| {
        let sink = format!("{}, registry.subject = 'a/b c'{more}", peers.with(topic, "avro"));
        peers
            .write(topic, columns, &["{}"], &sink)
            .map_err(|error| with_causes(&error))
    };
    assert_eq!(
        write(&peers, "known", "n INT", ", registry.register = FALSE"),
        Ok(Outcome::Finished)
    );
    let error = write(&peers, "unknown", "m INT", ", registry.register = FALSE").unwrap_err();
    assert!(error.contains("failed to find the schema of subject a/b c"), "{error}");
    assert_eq!(peers.eval::<usize>("len(Registry.schemas)"), 1);
    peers.eval::<()>("setattr(Registry, 'failure', 409)");
    let error = write(&peers, "incompatible", "n VARCHAR", "").unwrap_err();
    assert!(error.contains("409 Conflict"), "{error}");
}

#[test]
fn https_and_a_login_work_and_the_password_is_never_shown() {
    let Some(mut peers) = Peers::start(None) else { return };
    let records = orders(&mut peers, ORDER_V1, "[1]");
    peers.produce("orders", records);
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).unwrap();
        directory.path().join(name).display().to_string()
    };
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = pem("CERTIFICATE", certified.cert.der());
    let server = file(
        "server.pem",
        &(pem("PRIVATE KEY", &certified.signing_key.serialize_der()) + &certificate),
    );
    peers.registry = peers.eval(&format!("serve({server:?})"));
    peers.eval::<()>("setattr(Registry, 'login', b'ada:hunter:2')");
    let trusting = format!(
        "{}, registry.tls.ca = '{}'",
        peers.with("orders", "avro"),
        file("ca.pem", &certificate)
    );
    let login = |name, password| {
        format!(
            "registry.user = 'ada', registry.password_file = '{}'",
            file(name, password)
        )
    };
    let (right, wrong) = (login("right", "hunter:2\n"), login("wrong", "hunter:3"));
    assert_eq!(read_rows("id INT", &format!("{trusting}, {right}")), ["1"]);
    for (options, expected) in [
        (format!("{trusting}, {wrong}"), "401 Unauthorized"),
        (format!("{}, {right}", peers.with("orders", "avro")), "registry.tls.ca"),
    ] {
        let running = start(&script(&options), 1, None);
        assert!(!wait_for_problem(&running.handle, expected).contains("hunter"));
        running.stop();
    }
}

#[test]
fn the_example_of_the_manual_is_valid() {
    let manual = include_str!("../../../../../../../docs/reference/streaming/schemas.md");
    let example = manual.split("```").find_map(|block| block.strip_prefix("sql\n"));
    let plan = sql::plan(example.unwrap()).unwrap_or_else(|error| panic!("{error}"));
    assert!(plan.graph().unwrap().find("large_orders").is_some());
}

#[test]
fn invalid_options_are_refused_when_the_job_is_planned() {
    let kafka = "connector = 'kafka', brokers = '127.0.0.1:1', topic = 't'";
    let error = |script: String| {
        let graph = sql::plan(&script).map_err(|error| error.to_string());
        graph
            .and_then(|plan| plan.graph().map_err(|error| with_causes(&error)))
            .map(drop)
            .expect_err(&script)
    };
    for (options, expected) in [
        ("format = 'avro'", "the URL of a schema registry, unless schema is set"),
        ("format = 'protobuf'", "the path of a .proto file; or registry"),
        (
            "format = 'avro', registry = 'https://ada:hunter2@r'",
            "a URL without a login",
        ),
        ("format = 'avro', registry = 'r:8081'", "one http:// or https:// URL"),
        (
            "format = 'avro', registry = 'http://r', schema = 'a.avsc'",
            "because registry is set",
        ),
        (
            "format = 'avro', registry = 'http://r', registry.tls.ca = 'ca'",
            "an https:// URL",
        ),
        (
            "format = 'avro', registry = 'https://r', registry.tls.key = 'key'",
            "registry.tls.certificate",
        ),
        (
            "format = 'avro', registry = 'http://r', registry.user = 'ada'",
            "registry.password_env",
        ),
        ("format = 'csv', registry = 'http://r'", "unless the format is avro"),
    ] {
        let error = error(script(&format!("{kafka}, {options}")));
        // The later lines quote the script.
        let message = error.lines().next().unwrap();
        assert!(
            message.contains(expected) && !message.contains("hunter2"),
            "{options}: {error}"
        );
    }
    for (options, column, expected) in [
        (
            format!("{kafka}, format = 'protobuf'"),
            "n",
            "the URL of a schema registry, unless schema is set",
        ),
        (
            format!("{kafka}, key = 'n', key_format = 'avro'"),
            "n",
            "because of key_format",
        ),
        (
            format!("{kafka}, format = 'avro', registry = 'http://r'"),
            "n AS \"a b\"",
            "rename \"a b\" with AS",
        ),
        (
            format!("{kafka}, format = 'protobuf', registry = 'http://r'"),
            "nested",
            "no arrays of arrays",
        ),
        (
            "connector = 'socket', address = 'tcp://127.0.0.1:1', format = 'avro'".to_owned(),
            "n",
            "only with Kafka and files",
        ),
    ] {
        let source = format!("CREATE SOURCE s (n INT, nested ARRAY<ARRAY<INT>>) WITH ({kafka})");
        let error = error(format!(
            "{source}; CREATE SINK out WITH ({options}) AS SELECT {column} FROM s"
        ));
        assert!(error.contains(expected), "{options}: {error}");
    }
}
