//! The effect of the options of S3 on a whole job.

use super::store::Bucket;
use crate::options::harness::{check, read, read_while, wait, write};

#[test]
#[ignore = "run by .ci/run engine"]
fn the_options_of_s3_reach_the_store() {
    let Some(bucket) = Bucket::create() else { return };
    let store = bucket.with("out", &[("format", "csv")]);
    for (id, option, trace) in [
        ("s3/s3.region", "s3.region = 'eu-west-3'", "/eu-west-3/s3/aws4_request"),
        ("s3/s3.staging_prefix", "s3.staging_prefix = 'pending'", "/pending/out/"),
    ] {
        check(id, option, "true", |option| {
            let before = bucket.proxy.count(trace);
            write("n", &format!("{store} {option}")).map(|()| (bucket.proxy.count(trace) > before).to_string())
        });
    }
    assert!(bucket.proxy.count("credential=someone/") > 0);
    assert_eq!(
        read("n INT", &format!("{store}, bounded = true")).unwrap(),
        "0 0 0 0 1 1 1 1"
    );
}

/// A second job with the default interval serves as the clock.
#[test]
#[ignore = "run by .ci/run engine"]
fn a_long_interval_delays_the_next_listing() {
    let Some(bucket) = Bucket::create() else { return };
    let listings = |prefix: &str| bucket.proxy.count(&format!("prefix={prefix}"));
    let rare = format!("{}, list_interval_ms = 3600000", bucket.with("rare", &[]));
    let rows = read_while("n INT", &rare, |job| {
        wait("a listing", || (listings("rare") > 0).then_some(()));
        read_while("n INT", &bucket.with("usual", &[]), |clock| {
            wait("three listings", || (listings("usual") > 2).then_some(()));
            clock.drain()
        })?;
        assert_eq!(listings("rare"), 1);
        job.drain()
    });
    assert_eq!(rows.unwrap(), "");
}
