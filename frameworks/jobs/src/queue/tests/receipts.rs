use super::*;
use crate::receipt::Receipt;

#[test]
fn a_crash_stores_a_run_and_its_receipt_or_neither() {
    for writes in 0..3 {
        let mut world = World::default();
        world.queue.submit(0, parse("name: a, command: x"), None).unwrap();
        world.queue.add_receipt(&ReceiptHolder::Run(1), Receipt::default());
        world.fail_over_after(writes);
        assert_eq!(
            world.queue.find_receipt(None, "").is_none(),
            world.queue.runs.is_empty()
        );
    }
}

#[test]
fn a_stored_receipt_opens_and_expires_without_its_number() {
    let fixture = r#"{"number":7,"stored_ms":0,"receipts":[{"id":"r1","checksum":9,"principal":"anna","role":"a",
        "at_ms":0,"verdict":{"state":"done","reason":""},"result":{"cancelled":["n"]},"warnings":[],"bytes":19}]}"#;
    let mut queue = Queue::load(0, [("number/n@a", fixture.as_bytes())].into_iter()).unwrap();
    let job = JobId::new("n", "a");
    let stored: Value = serde_json::from_slice(&queue.value(&Key::Number(job.clone())).unwrap()).unwrap();
    assert_eq!(stored, fixture.parse::<Value>().unwrap());
    assert!(queue.find_receipt(Some("anna"), "r1").is_some());
    assert!(queue.find_receipt(Some("bob"), "r1").is_none());

    queue.tick(61 * MINUTE);
    assert!(queue.find_receipt(Some("anna"), "r1").is_none());
    assert_eq!(queue.next_number(&job), 8);
}
