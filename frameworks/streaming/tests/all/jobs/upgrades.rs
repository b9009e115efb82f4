//! State that another planner version or another script has written.

use proffer_stream_engine::sql::{PlanVersion, pin};
use proffer_stream_engine::state::store::Store;
use proffer_streaming::report::Exit;

use crate::jobs::attempt::Job;
use crate::jobs::bids;

#[test]
fn state_is_opened_only_by_plans_of_its_version() {
    let mut job = Job::new(None, None);
    let script = bids::sql(100, &job.bids.out);
    let version = |job: &Job| {
        let store = Store::open(job.store_directory().to_str().unwrap()).unwrap();
        store.read_versioned(&job.current().manifest.unwrap()).unwrap().1
    };
    for script in [pin(&script, PlanVersion::V2), script.clone()] {
        job.sql = Some(script);
        job.begin(1);
        assert_eq!(job.exits(), [Some(Exit::Ended)], "{}", job.logs());
        assert_eq!(version(&job), PlanVersion::V2);
    }
    job.sql = Some(pin(&script, PlanVersion::V1));
    job.begin(1);
    assert_eq!(job.exits(), [Some(Exit::Program)], "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(words.contains("add `SET planner_version = 2;`"), "{words}");
}

#[test]
fn a_worker_refuses_to_lose_state_for_good_unless_it_has_consent() {
    let mut job = Job::new(None, None);
    let out = job.bids.out.display().to_string();
    let script = |key: &str| {
        format!(
            "CREATE SOURCE s (n BIGINT, t AS TO_TIMESTAMP_LTZ(n, 3), WATERMARK FOR t AS t)
             WITH (connector = 'generator', kind = 'sequence', rate = 1000);
             CREATE SINK o WITH (connector = 'files', path = '{out}', format = 'csv') AS
             SELECT {key} AS k, COUNT(*) AS c FROM s GROUP BY {key}, TUMBLE(t, INTERVAL '1' HOUR);"
        )
    };
    let commits = |job: &mut Job| {
        let before = job.current().epoch;
        job.begin(1);
        job.wait("a commit", |job| job.current().epoch > before);
        job.signal(0, rustix::process::Signal::KILL);
        job.exits();
    };
    job.sql = Some(script("n % 2"));
    job.take_over();
    commits(&mut job);
    job.sql = Some(script("n % 3"));
    job.begin(1);
    assert!(job.exit(0).is_some_and(Exit::is_fatal), "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(words.contains("--allow-state-loss"), "{words}");

    let consent = (
        "PROFFER_STREAM_RESUME".to_owned(),
        r#"{"allow_state_loss": true}"#.to_owned(),
    );
    job.store = Some((job.store_directory().display().to_string(), vec![consent]));
    commits(&mut job);
}
