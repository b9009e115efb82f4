//! The planner version of a job's state.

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
