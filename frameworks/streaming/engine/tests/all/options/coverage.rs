//! The check that each option has a test through a whole job, or a reason for having none.

use std::collections::BTreeSet;
use std::path::Path;

use proffer_stream_engine::internal::declared_options;

use super::harness::lines;

/// Options whose job tests do not use `harness::check`, and the names of those tests.
#[rustfmt::skip]
const OTHER_TESTS: &[(&str, &str)] = &[
    ("all/dead_letter", "what_cannot_be_read_goes_to_the_dead_letters"),
    ("all/idle_ms", "a_source_that_rests_holds_back_no_other"),
    ("file_source/bounded", "only_a_bounded_source_finishes"),
    ("generator/rows generator/rate", "the_rate_holds_rows_back_and_their_number_ends_the_job"),
    ("socket_source/listen socket_source/bounded", "a_listening_socket_ends_with_its_first_connection"),
    ("http_source/address http_source/answer", "a_committed_answer_follows_the_snapshot"),
    ("http/timeout_ms", "a_stalled_service_times_out_and_stops_the_source"),
    ("lookup/cache_ttl_ms lookup/cache_rows", "the_cache_is_limited_by_its_ttl_and_its_rows"),
    ("lookup/concurrency", "rows_keep_their_order_on_the_way_to_an_https_sink_and_each_key_is_requested_once"),
    ("s3/s3.endpoint s3/s3.access_key_id", "the_options_of_s3_reach_the_store"),
    ("s3/s3.secret_access_key", "a_job_waits_for_a_store_that_is_down_and_copies_each_row_once"),
    ("s3/list_interval_ms", "a_long_interval_delays_the_next_listing"),
    ("kafka_source/group kafka_source/look_ms", "a_job_commits_its_offsets_to_the_group_and_discovers_topics"),
    ("kafka/lost", "only_lost_skip_continues_in_a_recreated_topic"),
    ("kafka_source/end", "the_options_of_a_kafka_source_select_its_records"),
    ("kafka_sink/transaction_timeout_ms", "a_job_fails_before_its_transaction_expires_and_aborts_it"),
    ("postgres_source/slot postgres_source/on_truncate",
     "truncate_deletes_the_earlier_rows_unless_it_stops_the_source_or_is_ignored"),
    ("postgres_source/publication", "a_stream_is_joined_with_the_loaded_table"),
];

/// Options without a job test, and the reasons.
#[rustfmt::skip]
const UNTESTED: &[(&str, &str)] = &[
    ("kafka_source/buffer_bytes", "it only bounds memory inside the client library"),
    ("http_source/queue_bytes_max http_source/wait_ms",
     "a job empties the queue at times that a test cannot control; the connector's own tests fill it"),
    ("print/rows", "the sink writes to the standard output of the test process; its own test checks the limit"),
];

#[test]
fn each_option_has_a_job_test_or_a_reason() {
    let sources = lines(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/all"));
    for (_, test) in OTHER_TESTS {
        assert!(sources.contains(&format!("fn {test}()")), "there is no test {test}");
    }

    let declared = BTreeSet::from_iter(declared_options());
    for id in OTHER_TESTS.iter().chain(UNTESTED).flat_map(|(ids, _)| ids.split(' ')) {
        assert!(declared.contains(id), "there is no option {id}");
    }

    let named = BTreeSet::from_iter(sources.split([' ', '"']));
    let missing = Vec::from_iter(declared.iter().filter(|id| !named.contains(id.as_str())));
    assert!(
        missing.is_empty(),
        "test these options with `harness::check`: {missing:?}"
    );
}
