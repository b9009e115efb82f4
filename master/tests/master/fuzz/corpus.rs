//! The seed corpus: valid calls for the fuzzed master's framework, agent and offer.

pub(crate) const SUBSCRIBE: &[u8] = br#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n","roles":["web"],"failover_timeout":60,
"capabilities":[{"type":"MULTI_ROLE"}],"offer_filters":{"web":{"min_allocatable_resources":{"quantities":[{"quantities":{"cpus":{"value":1}}}]}}}},
"suppressed_roles":[],"offer_constraints":{"role_constraints":{"web":{"groups":[{"attribute_constraints":[{"selector":
{"attribute_name":"a"},"predicate":{"text_matches":{"regex":"a.*"}}}]}]}}}}}"#;

pub(crate) const CALLS: &[&[u8]] = &[
    SUBSCRIBE,
    br#"{"type":"ACCEPT","framework_id":{"value":"m1-F0001"},"accept":{"offer_ids":[{"value":"m1-O1"}],"operations":[{"type":"LAUNCH",
"launch":{"task_infos":[{"name":"t","task_id":{"value":"t1"},"agent_id":{"value":"m1-A0001"},"command":{"value":"true"},"resources":
[{"name":"cpus","type":"SCALAR","scalar":{"value":1}},{"name":"ports","type":"RANGES","ranges":{"range":[{"begin":31000,"end":31001}]}}],
"health_check":{"type":"TCP","tcp":{"port":31000}},"limits":{"cpus":{"value":2}}}]}}],"filters":{"refuse_seconds":0}}}"#,
    br#"{"type":"ACCEPT","framework_id":{"value":"m1-F0001"},"accept":{"offer_ids":[{"value":"m1-O2"}],"operations":[{"type":"RESERVE",
"id":{"value":"op1"},"reserve":{"resources":[{"name":"disk","type":"SCALAR","scalar":{"value":64},"reservations":[{"type":"DYNAMIC",
"role":"web"}]}]}},{"type":"CREATE","create":{"volumes":[{"name":"disk","type":"SCALAR","scalar":{"value":64},"reservations":[{"type":
"DYNAMIC","role":"web"}],"disk":{"persistence":{"id":"v1"},"volume":{"container_path":"v","mode":"RW"}}}]}}]}}"#,
    br#"{"type":"ACCEPT","framework_id":{"value":"m1-F0001"},"accept":{"offer_ids":[{"value":"m1-O3"}],"operations":[{"type":"LAUNCH_GROUP",
"launch_group":{"executor":{"type":"DEFAULT","executor_id":{"value":"e1"},"resources":[{"name":"cpus","type":"SCALAR","scalar":
{"value":0.1}}]},"task_group":{"tasks":[{"name":"t","task_id":{"value":"t2"},"agent_id":{"value":"m1-A0001"},"command":{"value":"true"},
"resources":[{"name":"mem","type":"SCALAR","scalar":{"value":32}}]}]}}}]}}"#,
    br#"{"type":"DECLINE","framework_id":{"value":"m1-F0001"},"decline":{"offer_ids":[{"value":"m1-O1"}],"filters":{"refuse_seconds":0}}}"#,
    br#"{"type":"REVIVE","framework_id":{"value":"m1-F0001"},"revive":{"roles":["web"]}}"#,
    br#"{"type":"SUPPRESS","framework_id":{"value":"m1-F0001"},"suppress":{"roles":["web"]}}"#,
    br#"{"type":"KILL","framework_id":{"value":"m1-F0001"},"kill":{"task_id":{"value":"t1"},"kill_policy":{"grace_period":{"nanoseconds":5}}}}"#,
    br#"{"type":"SHUTDOWN","framework_id":{"value":"m1-F0001"},"shutdown":{"executor_id":{"value":"e1"},"agent_id":{"value":"m1-A0001"}}}"#,
    br#"{"type":"ACKNOWLEDGE","framework_id":{"value":"m1-F0001"},"acknowledge":{"agent_id":{"value":"m1-A0001"},"task_id":{"value":"t1"},
"uuid":"AQEBAQEBAQEBAQEBAQEBAQ=="}}"#,
    br#"{"type":"RECONCILE","framework_id":{"value":"m1-F0001"},"reconcile":{"tasks":[{"task_id":{"value":"t1"}},{"task_id":{"value":"t9"}}]}}"#,
    br#"{"type":"MESSAGE","framework_id":{"value":"m1-F0001"},"message":{"agent_id":{"value":"m1-A0001"},"executor_id":{"value":"e1"},"data":"aGk="}}"#,
    br#"{"type":"REQUEST","framework_id":{"value":"m1-F0001"},"request":{"requests":[{"resources":[{"name":"cpus","type":"SCALAR",
"scalar":{"value":1}}]}]}}"#,
    br#"{"type":"DECLINE_INVERSE_OFFERS","framework_id":{"value":"m1-F0001"},"decline_inverse_offers":{"inverse_offer_ids":[{"value":"m1-I1"}]}}"#,
    br#"{"type":"RECONCILE_OPERATIONS","framework_id":{"value":"m1-F0001"},"reconcile_operations":{"operations":[{"operation_id":{"value":"op1"}}]}}"#,
    br#"{"type":"ACKNOWLEDGE_OPERATION_STATUS","framework_id":{"value":"m1-F0001"},"acknowledge_operation_status":{"agent_id":
{"value":"m1-A0001"},"operation_id":{"value":"op1"},"uuid":"AQEBAQEBAQEBAQEBAQEBAQ=="}}"#,
    br#"{"type":"UPDATE_FRAMEWORK","framework_id":{"value":"m1-F0001"},"update_framework":{"framework_info":{"id":{"value":"m1-F0001"},
"user":"u","name":"n2","roles":["web","db"],"capabilities":[{"type":"MULTI_ROLE"}]}}}"#,
    br#"{"type":"TEARDOWN","framework_id":{"value":"m1-F0001"}}"#,
];

/// The mutation dictionary: values that clients often get wrong.
pub(crate) const WORDS: &[&[u8]] = &[
    b"null",
    b"{}",
    b"[]",
    b"[null]",
    b"-1",
    b"0",
    b"1e999",
    b"-0.0",
    b"0.0004",
    b"9223372036854775808",
    b"18446744073709551616",
    b"\"NaN\"",
    b"\"Infinity\"",
    b"\"12\"",
    b"\"\"",
    b"\"*\"",
    b"\"..\"",
    b"\"a/b\"",
    b"\"\\ud800\"",
    b"\"\\u0000\"",
    b"\"slave_id\"",
    b"\"SCALAR\"",
    b"\"RANGES\"",
    b"\"ACCEPT\"",
    b"\"DYNAMIC\"",
    b"true",
    b"[[[[[[[[",
    b"\xff",
];
