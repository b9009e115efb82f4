use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use prost::Message;
use prost::encoding::encode_varint;

use super::*;
use crate::compiled::Compiled;
use crate::internal::link::{AgentMessage, Register, agent_message};
use crate::resources::Resources;
use crate::v1::offer::{Operation, operation};
use crate::v1::scheduler::{Call, Event, call};
use crate::v1::{self, TaskInfo, environment};

/// A length-delimited field.
fn field(number: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_varint(u64::from(number) << 3 | 2, &mut out);
    encode_varint(payload.len() as u64, &mut out);
    [&out, payload].concat()
}

fn task(number: usize) -> TaskInfo {
    let variable = |index| environment::Variable {
        name: format!("VARIABLE_{index}"),
        value: Some("a value of ordinary length".into()),
        ..Default::default()
    };
    let resources: Resources = "cpus:1;mem:128;disk:100;ports:[31000-31001]".parse().unwrap();
    TaskInfo {
        name: "web".into(),
        task_id: format!("web.0b5c2f0e-8d0e-4b7a-9d55-{number:012}").into(),
        agent_id: "0b5c2f0e-8d0e-4b7a-9d55-000000000000-S1".into(),
        resources: resources.allocate("web").to_wire(),
        command: Some(v1::CommandInfo {
            value: Some("exec ./server --port $PORT0".into()),
            environment: Some(v1::Environment {
                variables: (0..10).map(variable).collect(),
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn accept(tasks: usize) -> Call {
    let launch = |number| Operation {
        launch: Some(operation::Launch {
            task_infos: vec![task(number)],
        }),
        ..Default::default()
    };
    Call {
        accept: Some(call::Accept {
            operations: (0..tasks).map(launch).collect(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Returns how many entries fit in the limit, given that `encoded` has `entries` of them.
fn capacity<T: Name>(encoded: &[u8], entries: usize) -> usize {
    let limit = Layout::by_name(&T::full_name()).unwrap().limit();
    limit / (decoded_bytes::<T>(encoded).unwrap() / entries)
}

#[test]
fn limits_lie_well_above_real_requests() {
    let launches = capacity::<Call>(&accept(100).encode_to_vec(), 100);
    assert!(launches > 7_000, "{launches}");

    let entry = call::reconcile::Task {
        task_id: task(0).task_id,
        agent_id: Some(task(0).agent_id),
    };
    let reconcile = Call {
        reconcile: Some(call::Reconcile {
            tasks: vec![entry; 100],
        }),
        ..Default::default()
    };
    let reconciled = capacity::<Call>(&reconcile.encode_to_vec(), 100);
    assert!(reconciled > 300_000, "{reconciled}");

    let listed = v1::Task {
        task_id: task(0).task_id,
        resources: task(0).resources,
        statuses: vec![v1::TaskStatus::default()],
        ..Default::default()
    };
    let register = AgentMessage {
        body: Some(agent_message::Body::Register(Register {
            tasks: vec![listed; 100],
            ..Default::default()
        })),
    };
    let registered = capacity::<AgentMessage>(&register.encode_to_vec(), 100);
    assert!(registered > 50_000, "{registered}");
    eprintln!("{launches} launches, {reconciled} reconciled tasks, {registered} registered tasks");
}

#[test]
fn empty_entries_are_refused_in_protobuf_and_json() {
    let protobuf = field(4, &field(2, b"").repeat(400_000));
    let json = format!(r#"{{"accept": {{"operations": [{}{{}}]}}}}"#, "{},".repeat(400_000));
    for refused in [Call::decode_checked(&protobuf), Call::decode_json(json.as_bytes())] {
        let rejection = refused.map(drop).unwrap_err();
        assert!(rejection.field.starts_with("accept.operations["), "{rejection}");
        assert!(rejection.accepted.contains("at most 64 MiB"), "{rejection}");
    }
}

#[test]
fn repetitions_of_a_singular_field_count() {
    let rejection = check::<Call>(&field(1, b"").repeat(600_000)).unwrap_err();
    assert_eq!(rejection.field, "framework_id");
}

#[test]
fn responses_have_no_limit() {
    assert_eq!(check::<Event>(&field(3, &field(1, b"").repeat(1 << 20))), Ok(()));
}

#[test]
fn a_message_that_is_not_scanned_cannot_pass_the_limit() {
    let fields = LAYOUTS.iter().flat_map(|layout| layout.fields);
    let costs = fields.map(|field| field.cost(true, 0).max(field.cost(false, 0)));
    // An occurrence takes two bytes at least, and a byte of its payload costs less than any occurrence.
    let worst = costs.max().unwrap() * UNSCANNED_BYTES_MAX / 2;
    assert!(worst <= DECODED_BYTES_MAX, "{worst}");
}

#[test]
fn the_largest_field_is_named() {
    let mut info = task(0);
    assert_eq!(largest_field::<TaskInfo>(&info.encode_to_vec()), Some("command"));
    info.data = Some(vec![0; 10_000]);
    assert_eq!(largest_field::<TaskInfo>(&info.encode_to_vec()), Some("data"));
}

#[test]
fn json_values_are_counted_outside_strings() {
    let objects = format!("[{}0]", r#"{"a":0},"#.repeat(120_000));
    assert!(check_json(objects.as_bytes()).is_err());
    let quoted = serde_json::to_vec(&objects).unwrap();
    assert_eq!(check_json(&quoted), Ok(()));
}

/// A lower bound of the memory of a decoded ACCEPT, counted from its values.
fn allocated(call: &Call) -> usize {
    let operations = call.accept.iter().flat_map(|accept| &accept.operations);
    let of_task = |task: &TaskInfo| size_of::<TaskInfo>() + task.name.len() + size_of_val(&task.resources[..]);
    let of_operation = |operation: &Operation| {
        let tasks = operation.launch.iter().flat_map(|launch| &launch.task_infos);
        size_of::<Operation>() + tasks.map(of_task).sum::<usize>()
    };
    operations.map(of_operation).sum()
}

proptest! {
    #![proptest_config(Config { cases: 2_000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(prop_oneof![0..40u8, any::<u8>()], 0..64),
        layout in 0..LAYOUTS.len(),
        limit in 0..10_000usize,
    ) {
        if let Ok(total) = measure(&LAYOUTS[layout], &bytes, limit) {
            prop_assert!(total <= limit);
        }
        prop_assert_eq!(check_json(&bytes), Ok(()));
    }

    #[test]
    fn what_prost_decodes_is_measured_and_never_too_low(
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        copies in 1..3usize,
    ) {
        let mut encoded = accept(2).encode_to_vec().repeat(copies);
        for (index, byte) in edits {
            *index.get_mut(&mut encoded) = byte;
        }
        let measured = decoded_bytes::<Call>(&encoded);
        if let Ok(call) = Call::decode(&encoded[..]) {
            prop_assert!(measured >= Some(allocated(&call)), "{measured:?}");
        }
    }
}
