//! The generator of the OpenAPI description.

use std::collections::BTreeMap;

use proffer_control_api::openapi::Description;

use super::{ReloadBody, RescaleBody, ResetBody, RestartBody};
use crate::assignment::Savepoint;
use crate::scheduler::request::Reviewed;
use crate::scheduler::{JobResponse, JobSpec};

/// A specification, with the fields of a task that `docs/reference/tasks/fields.md` describes.
#[derive(schemars::JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct JobDefinition {
    #[serde(flatten)]
    spec: JobSpec,
    #[serde(flatten)]
    task_fields: BTreeMap<String, serde_json::Value>,
}

#[test]
#[rustfmt::skip]
fn the_description_is_current() {
    let mut api = Description::new("streaming", "Proffer streaming jobs");
    api.route("GET /v1/jobs", "list_streams", "Lists jobs by name").returns::<BTreeMap<String, JobResponse>>(200);
    api.route("GET /v1/jobs/{name}", "get_stream", "Shows a job").returns::<JobResponse>(200);
    api.route("PUT /v1/jobs/{name}", "put_stream", "Creates or updates a job; `new` starts it without state")
        .optional::<bool>("new").optional::<bool>("allow_state_loss").optional::<bool>("no_probe")
        .body::<JobDefinition>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("DELETE /v1/jobs/{name}", "remove_stream", "Cancels and deletes a job")
        .optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/update", "update_stream", "Updates a job after a review")
        .optional::<bool>("allow_state_loss").optional::<bool>("no_probe")
        .body::<JobDefinition>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/plan", "plan_stream", "Checks an update, and changes nothing")
        .optional::<bool>("create").optional::<bool>("no_probe").body::<JobDefinition>().returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/reload", "reload_stream", "Loads tables again")
        .body::<ReloadBody>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/reset", "reset_stream", "Resets the positions or the watermark of a source")
        .body::<ResetBody>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/rescale", "rescale_stream", "Changes the number of workers")
        .body::<RescaleBody>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/restart", "restart_stream", "Restarts a job")
        .body::<RestartBody>().optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/savepoint", "take_savepoint", "Takes a savepoint").returns::<Savepoint>(200);
    api.route("POST /v1/jobs/{name}/drain", "drain_stream", "Reads the available input, then finishes")
        .optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/stop", "stop_stream", "Takes a savepoint and stops")
        .optional::<String>("request_id").returns::<Reviewed>(200);
    api.route("POST /v1/jobs/{name}/cancel", "cancel_stream", "Stops at once")
        .optional::<String>("request_id").returns::<Reviewed>(200);
    api.assert_is_current(&[include_str!("../http_api.rs")]);
}
