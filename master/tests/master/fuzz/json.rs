//! Fuzzing of the JSON decoder: an input is rejected, or decodes to a message that round-trips.

use proffer_proto::v1::scheduler::Call;
use proffer_proto::{json, required};
use prost::Message as _;

use crate::fuzz::corpus::{CALLS, WORDS};
use crate::fuzz::fuzz;
use crate::fuzz::mutate::mutated;

#[test]
fn json_is_refused_or_means_one_message() {
    let mut read = 0;
    let check = |text: &[u8]| {
        let Ok(call) = json::decode::<Call>(text) else {
            return false;
        };
        let encoded = call.encode_to_vec();
        required::decode::<Call>(encoded.clone()).expect("nothing that is required is missing");
        let mut ascii = Vec::new();
        json::write_ascii::<Call>(&encoded, &mut ascii);
        assert!(ascii.is_ascii());
        for written in [json::encode(&call), ascii] {
            let again = json::decode::<Call>(&written).expect("what is written can be read");
            // Compare the encodings, because defaults are written explicitly and NaN does not equal itself.
            assert_eq!(json::encode(&again), json::encode(&call));
        }
        true
    };
    fuzz(
        |random| mutated(CALLS, WORDS, random),
        |text, _| read += u32::from(check(text)),
    );
    assert!(read > 0, "nothing could be read");
}
