//! Tests of the `files` connector with S3, against moto and SeaweedFS. DuckDB and Spark read a downloaded copy of the objects.

mod jobs;
mod options;
mod seaweedfs;
mod sink;
mod source;
mod store;

use proffer_stream_engine::connect::{check_sink, check_source};

use crate::files::reader::{options, schema};

#[test]
fn invalid_options_are_rejected_without_quoting_credentials() {
    for (key, value) in [
        ("path", "s3://"),
        ("path", "s3://../a"),
        ("path", "s3://a/b//c"),
        ("path", "s3://a/../b"),
        ("path", "s3://id:hunter2@a/b"),
        ("s3.endpoint", "127.0.0.1:1"),
        ("s3.endpoint", "http://id:hunter2@127.0.0.1:1"),
        ("s3.region", "a/b"),
        ("s3.secret_access_key", "hunter2"),
        ("list_interval_ms", "99"),
        ("s3.staging_prefix", ""),
        ("roll_ms", "1000"),
        ("mode", "0600"),
    ] {
        let options = options(&[("path", "s3://a/b"), (key, value)]);
        for error in [check_source(&schema(), &options), check_sink(&schema(), &options)].map(Result::unwrap_err) {
            assert!(
                error.key == key && !error.expected.contains("hunter2"),
                "{value}: {error}"
            );
        }
    }
    let local = options(&[("path", "/a"), ("s3.region", "eu-west-1")]);
    assert_eq!(check_sink(&schema(), &local).unwrap_err().key, "s3.region");
}
