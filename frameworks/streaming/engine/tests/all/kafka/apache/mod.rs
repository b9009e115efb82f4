//! Against Apache Kafka and its Java clients. See `tests/kafka`.

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_test_kafka::{Kafka, Record};

#[test]
fn a_topic_is_copied() {
    let Some(kafka) = Kafka::builder().start() else { return };
    kafka.create_topic("in", 2);
    kafka.create_topic("out", 2);
    kafka.produce("in", (0..100).map(|n| Record::new(format!(r#"{{"n":{n}}}"#))));
    let with = format!("connector = 'kafka', brokers = '{}'", kafka.bootstrap());
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH ({with}, topic = 'in', end = 'latest');
         CREATE SINK copies WITH ({with}, topic = 'out') AS SELECT n FROM numbers;"
    );
    let plan = sql::plan(&script).unwrap();
    let ended = Local::new("copy", 2).run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(ended.unwrap(), Outcome::Finished);
    proffer_test_kafka::wait_for("all rows", || (kafka.consume("out").len() == 100).then_some(()));
}
