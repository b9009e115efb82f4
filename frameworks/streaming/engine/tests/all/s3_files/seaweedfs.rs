//! The tests that depend on the behaviour of the store, against SeaweedFS. Unlike S3, it responds to the copy of a
//! missing object with 400, which a job meets whenever it repeats a commit after a restart.

use super::store::on_seaweedfs;
use super::{sink, source};

#[test]
#[ignore = "run by .ci/run engine"]
fn the_sink_works() {
    on_seaweedfs(sink::staged_objects_are_invisible_until_committed_and_the_rest_is_swept);
    on_seaweedfs(sink::a_repeated_commit_does_not_restore_an_object_that_a_consumer_removed);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_source_works() {
    on_seaweedfs(source::every_format_is_written_and_read_and_resumes_inside_an_object);
    on_seaweedfs(source::paths_select_objects);
    on_seaweedfs(source::a_replaced_object_is_never_mixed_with_its_old_content);
    on_seaweedfs(source::partition_values_are_read_from_keys);
}

#[test]
#[cfg(feature = "parquet")]
#[ignore = "run by .ci/run engine"]
fn a_job_finishes_after_kills_and_rescaling() {
    on_seaweedfs(super::jobs::parquet::duckdb_reads_each_row_once_after_kills_and_rescaling);
}
