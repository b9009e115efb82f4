//! Benchmark of offers encoded as JSON per second on one core, which is the master's cost for a scheduler on the HTTP
//! API.
//!
//! `cargo bench -p proffer-proto --bench offers`

// A benchmark prints its results.
#![allow(clippy::print_stdout)]

use std::hint::black_box;
use std::time::{Duration, Instant};

use proffer_proto::v1::Offer;
use proffer_proto::v1::scheduler::{Event, event};
use proffer_proto::{json, recordio};
use prost::Message as _;

/// Number of offers in one event.
const OFFERS: usize = 512;

/// Builds the offer of a typical agent.
fn offer(number: usize) -> Offer {
    let text = format!(
        r#"{{"id":{{"value":"0d0ca5b3-7e9b-4bd3-a3b2-a4e3c5a3a1c5-1-7-O{number}"}},
        "framework_id":{{"value":"0d0ca5b3-7e9b-4bd3-a3b2-a4e3c5a3a1c5-1-7-F0001"}},
        "agent_id":{{"value":"0d0ca5b3-7e9b-4bd3-a3b2-a4e3c5a3a1c5-1-7-A{number:04}"}},"hostname":"agent-{number}.example.org",
        "url":{{"scheme":"http","address":{{"hostname":"agent-{number}.example.org","ip":"10.0.0.1","port":5051}}}},
        "attributes":[{{"name":"rack","type":"TEXT","text":{{"value":"r{number}"}}}}],"allocation_info":{{"role":"web"}},
        "resources":[
        {{"name":"cpus","type":"SCALAR","scalar":{{"value":31.5}},"allocation_info":{{"role":"web"}}}},
        {{"name":"mem","type":"SCALAR","scalar":{{"value":128000}},"allocation_info":{{"role":"web"}}}},
        {{"name":"disk","type":"SCALAR","scalar":{{"value":900000}},"allocation_info":{{"role":"web"}}}},
        {{"name":"ports","type":"RANGES","ranges":{{"range":[{{"begin":31000,"end":32000}}]}},"allocation_info":{{"role":"web"}}}}]}}"#
    );
    json::decode(text.as_bytes()).expect("this is an offer")
}

fn main() {
    let event = Event {
        r#type: Some(event::Type::Offers as i32),
        offers: Some(event::Offers {
            offers: (0..OFFERS).map(offer).collect(),
        }),
        ..Event::default()
    };
    let (mut events, mut bytes) = (0, 0);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        // As in the transport, the event is queued as protobuf and transcoded when it is sent.
        let waiting = black_box(&event).encode_to_vec();
        let record = recordio::write(waiting.len() * 3, |out| json::write_ascii::<Event>(&waiting, out));
        bytes = black_box(record).len();
        events += 1;
    }
    let a_second = (events * OFFERS) as f64 / began.elapsed().as_secs_f64();
    println!(
        "{{\"bench\":\"offers\",\"figure\":\"json_offers_per_second\",\"value\":{a_second:.0},\"bytes_per_offer\":{}}}",
        bytes / OFFERS
    );
}
