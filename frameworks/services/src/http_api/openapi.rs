//! The generator of the OpenAPI description.

use std::collections::BTreeMap;

use proffer_control_api::openapi::Description;
use proffer_control_api::services::{
    Accepted, ClaimsChanged, Comparison, History, InstanceAccepted, Linked, ListedClaim, Preview, ServiceStatus, Spec,
    StateChange, StoredSpec,
};
use schemars::JsonSchema;
use serde_json::{Map, Value};

use crate::catalogue::Endpoint;
use crate::discovery::Entry;
use crate::spec::SCHEMA;

type Object = Map<String, Value>;

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct Scale {
    instances: u32,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct Rollback {
    /// By default the latest successful version with another specification.
    #[schemars(default, with = "u64")]
    version: u64,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct Discovery {
    /// The change index, for the next long poll.
    index: u64,
    services: BTreeMap<String, Entry>,
}

#[test]
#[rustfmt::skip]
fn the_description_is_current() {
    let mut api = Description::new("services", "Proffer services");
    let mut schema = serde_json::from_str(SCHEMA).unwrap();
    keep_numbers(&mut schema);
    api.define("ServiceSpec", &schema.to_string());
    api.route("GET /v1/services", "list_services", "Lists services by id")
        .returns::<BTreeMap<String, ServiceStatus>>(200);
    api.route("GET /v1/services/{id}", "get_service", "Shows a service").returns::<ServiceStatus>(200);
    api.route("PUT /v1/services/{id}", "put_service", "Creates or changes a service")
        .optional::<u64>("version").optional::<String>("request_id")
        .optional::<String>("with").body::<Spec>().returns::<Accepted>(200).returns::<Accepted>(201);
    api.route("DELETE /v1/services/{id}", "remove_service", "Deletes a service").returns_nothing(202);
    api.route("POST /v1/services/{id}/plan", "plan_service", "Previews a change")
        .optional::<String>("with").body::<Spec>().returns::<Preview>(200);
    api.route("POST /v1/services/{id}/scale", "scale_service", "Changes the number of instances")
        .optional::<u64>("version").optional::<String>("request_id")
        .body::<Scale>().returns::<Accepted>(200);
    api.route("POST /v1/services/{id}/restart", "restart_service", "Restarts all instances")
        .optional::<u64>("version").optional::<String>("request_id")
        .returns::<Accepted>(200);
    api.route("POST /v1/services/{id}/rollback", "roll_back_service", "Restores an earlier version")
        .optional::<u64>("version").optional::<String>("request_id")
        .body::<Rollback>().returns::<Accepted>(200);
    api.route("POST /v1/services/{id}/replace", "replace_all_instances", "Replaces all instances at once")
        .optional::<u64>("version").optional::<String>("request_id")
        .optional::<bool>("destroy_volumes").returns::<InstanceAccepted>(202);
    api.route("GET /v1/services/{id}/versions", "list_versions", "Lists the versions")
        .optional::<u64>("describe").returns::<History>(200);
    api.route("GET /v1/services/{id}/spec", "get_service_spec", "Shows the specification of a version")
        .optional::<u64>("version").returns::<StoredSpec>(200);
    api.route("GET /v1/services/{id}/diff", "compare_versions", "Compares two versions")
        .optional::<u64>("from").optional::<u64>("to").returns::<Comparison>(200);
    api.route("GET /v1/services/{id}/generated", "get_generated_values", "Shows the generated values")
        .returns::<BTreeMap<String, String>>(200);
    api.route("POST /v1/services/{id}/instances/{index}/restart", "restart_instance", "Restarts an instance")
        .optional::<u64>("version").optional::<String>("request_id")
        .returns::<InstanceAccepted>(202);
    api.route("POST /v1/services/{id}/instances/{index}/replace", "replace_instance", "Replaces an instance")
        .optional::<u64>("version").optional::<String>("request_id")
        .optional::<bool>("destroy_volumes").optional::<bool>("force")
        .returns::<InstanceAccepted>(202);
    api.route("DELETE /v1/services/{id}/instances/{index}/replace", "cancel_replacement", "Cancels a replacement")
        .optional::<String>("request_id").returns::<InstanceAccepted>(202);
    api.route("POST /v1/services/{id}/instances/{index}/move", "begin_move", "Begins a move to an agent")
        .required::<String>("to").returns_nothing(202);
    api.route("DELETE /v1/services/{id}/instances/{index}/move", "cancel_move", "Cancels a move")
        .optional::<bool>("destroy_volumes").returns_nothing(202);
    api.route("POST /v1/services/{id}/instances/{index}/move/commit", "commit_move", "Commits a move after the copy")
        .required::<String>("id").returns_nothing(202);
    api.route("PUT /v1/services/{id}/links/{target}", "link_service", "Lets it resolve a service of another role")
        .returns::<Linked>(200);
    api.route("PUT /v1/services/{id}/locks/{holder}", "take_lock", "Takes or renews the lock of a package's action")
        .required::<String>("action").optional::<bool>("exclusive").optional::<bool>("renew").returns_nothing(204);
    api.route("GET /v1/services/{id}/locks/{holder}", "check_lock", "Checks that a lock could be taken")
        .required::<String>("action").optional::<bool>("exclusive").returns_nothing(204);
    api.route("DELETE /v1/services/{id}/locks/{holder}", "release_lock", "Releases a lock").returns_nothing(204);
    api.route("POST /v1/services/{id}/state", "change_live_state", "Records a promotion, a detachment or a backup")
        .body::<StateChange>().returns_nothing(204);
    api.route("GET /v1/claims", "list_claims", "Lists grants and claims").returns::<Vec<ListedClaim>>(200);
    api.route("DELETE /v1/claims/{kind}/{value}", "release_claim", "Releases a claim").returns::<ClaimsChanged>(200);
    api.route("PUT /v1/grants/{kind}/{value}", "grant_claim", "Restricts a claim to a role")
        .required::<String>("role").optional::<bool>("force").returns::<ClaimsChanged>(200);
    api.route("DELETE /v1/grants/{kind}/{value}", "revoke_claim", "Removes a grant")
        .required::<String>("role").optional::<bool>("force").returns::<ClaimsChanged>(200);
    api.route("GET /v1/endpoints", "list_endpoints", "Lists the ports of ready instances")
        .optional::<String>("service").returns::<Vec<Endpoint>>(200);
    api.route("GET /v1/discovery", "discover", "Lists instances with their addresses; with `index`, waits for a change")
        .optional::<String>("service").optional::<bool>("all").optional::<u64>("index").optional::<f64>("wait")
        .returns::<Discovery>(200);
    api.route("GET /v1/discovery/prometheus", "list_scrape_targets", "Lists scrape targets for Prometheus")
        .optional::<String>("service").returns::<Vec<Object>>(200);
    api.route("GET /v1/catalogue", "get_catalogue", "Shows all services, and the scheduler's counters")
        .returns::<Object>(200);
    api.assert_is_current(&[include_str!("../http_api.rs"), include_str!("../discovery/http.rs")]);
}

/// Describes CPUs and durations only as numbers, so that generated clients keep their released types.
fn keep_numbers(schema: &mut serde_json::Value) {
    for item in schema.as_array_mut().into_iter().flatten() {
        keep_numbers(item);
    }
    for (name, field) in schema.as_object_mut().into_iter().flatten() {
        if (name == "cpus" || name.ends_with("_seconds") || name.ends_with("_ms"))
            && let Some(number) = field["anyOf"][0].as_object().cloned()
            && let Some(keywords) = field.as_object_mut()
        {
            keywords.remove("anyOf");
            keywords.extend(number);
        }
        keep_numbers(field);
    }
}
