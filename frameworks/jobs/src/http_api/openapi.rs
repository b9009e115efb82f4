//! The generator of the OpenAPI description.

use proffer_control_api::openapi::Description;
use serde_json::{Map, Value, json};

use crate::outputs::{Cleaned, KeptResults, StepOutputs, TaskOutputs};
use crate::selection::{RetryOptions, Selection};
use crate::spec::JobSpec;
use crate::status::{Accepted, Cancelled, CancelledTasks, JobStatus, Removed, StepTasks};
use crate::uploads::UploadStatus;

/// The placeholder for [`job_schema`].
#[derive(schemars::JsonSchema)]
#[schemars(rename = "JobSpec")]
struct JobFile {}

/// The fields that the parser names when it rejects the field `unknown` of a job.
fn accepted_fields(job: Value) -> Vec<String> {
    let accepted = JobSpec::from_value(job).unwrap_err().accepted;
    accepted
        .strip_prefix("the fields ")
        .expect(&accepted)
        .split(", ")
        .map(str::to_owned)
        .collect()
}

/// The schemas of the fields that services lack.
fn own_fields() -> Value {
    let text = json!({ "type": "string" });
    let count = json!({ "type": "integer", "minimum": 0 });
    let flag = json!({ "type": "boolean" });
    let texts = json!({ "anyOf": [text, { "type": "array", "items": text }] });
    let duration =
        json!({ "description": "A duration such as 10min, or seconds.", "anyOf": [{ "type": "number" }, text] });
    json!({
        "name": text, "role": text, "upload": text, "keep_results": duration,
        "priority": { "type": "integer", "minimum": -1000, "maximum": 1000 },
        "schedule": { "anyOf": [text, { "$ref": "#/$defs/schedule" }] },
        "steps": { "type": "array", "items": { "$ref": "#/$defs/step" } },
        "after": texts, "after_failure": texts, "always_after": texts, "inputs": texts, "outputs": texts,
        "array": texts, "parallel": count, "max_failures": count, "gang": count,
        "retries": count, "retry_on": { "type": "array", "items": count },
        "retry_delay": duration, "retry_delay_max": duration, "time_limit": duration,
        "at_most_once": flag, "revocable": flag, "latency_sensitive": flag, "inline_secrets": flag,
        "cron": text, "time_zone": text,
        "overlap": { "type": "string", "enum": ["skip", "queue", "replace", "allow"] },
        "missed": { "type": "string", "enum": ["latest", "all", "skip"] },
    })
}

/// The schema of a job file. It has the fields that the parser reads, and takes those of a task from services.
fn job_schema() -> Value {
    let services: Value = serde_json::from_str(include_str!("../../../services/service.schema.json")).unwrap();
    let own = own_fields();
    let object = |required: &str, job: Value| {
        let mut properties = Map::new();
        for name in accepted_fields(job) {
            let schema = own.get(&name).cloned().unwrap_or_else(|| {
                let mut shared = services["properties"][&name].clone();
                shared
                    .as_object_mut()
                    .expect(&name)
                    .retain(|key, _| key != "description" && key != "default");
                shared
            });
            properties.insert(name, schema);
        }
        json!({ "type": "object", "required": [required], "properties": properties })
    };
    let step = json!({ "name": "a", "command": "x", "unknown": 0 });
    let scheduled = json!({ "name": "a", "command": "x", "schedule": { "cron": "@daily", "unknown": 0 } });
    let mut schema = object("name", step.clone());
    schema["$defs"]["step"] = object("name", json!({ "name": "a", "steps": [step] }));
    schema["$defs"]["schedule"] = object("cron", scheduled);

    let mut unused = services["$defs"].as_object().unwrap().clone();
    for (part, only_for_services) in [("file", "on_change"), ("volume", "persistent")] {
        unused[part]["properties"]
            .as_object_mut()
            .unwrap()
            .remove(only_for_services);
    }
    while let Some(name) = unused
        .keys()
        .find(|name| schema.to_string().contains(&format!("#/$defs/{name}\"")))
        .cloned()
    {
        schema["$defs"][&name] = unused.remove(&name).unwrap();
    }
    schema
}

#[test]
#[rustfmt::skip]
fn the_description_is_current() {
    let mut api = Description::new("jobs", "Proffer batch jobs");
    api.define("JobSpec", &job_schema().to_string());
    api.route("GET /v1/jobs", "list_jobs", "Lists schedules and runs").returns::<Vec<JobStatus>>(200);
    api.route("POST /v1/jobs", "submit_job", "Submits a job file").body::<JobFile>()
        .optional::<String>("request_id").returns::<Accepted<JobStatus>>(200);
    api.route("POST /v1/plan", "plan_job", "Checks a job file").body::<JobFile>().returns::<Accepted<JobStatus>>(200);
    api.route("GET /v1/jobs/{id}", "get_job", "Shows a run or a schedule").returns::<JobStatus>(200);
    api.route("DELETE /v1/jobs/{id}", "remove_job", "Removes a run or a job")
        .optional::<String>("request_id").returns::<Accepted<Removed>>(200);
    api.route("GET /v1/jobs/{id}/runs", "list_runs", "Lists the runs of a job").returns::<Vec<JobStatus>>(200);
    api.route("GET /v1/jobs/{id}/spec", "get_job_spec", "Shows the job file").returns::<JobFile>(200);
    api.route("POST /v1/jobs/{id}/cancel", "cancel_job", "Cancels a run or a job")
        .optional::<String>("request_id").returns::<Accepted<Cancelled>>(200);
    for (action, name, summary) in [
        ("retry", "retry_run", "Runs again the tasks that have not succeeded"),
        ("start", "start_run", "Starts a run of a schedule"),
        ("pause", "pause_schedule", "Pauses a schedule"),
        ("resume", "resume_schedule", "Resumes a schedule"),
        ("take-over", "take_over_schedule", "Makes the caller the owner of a schedule"),
    ] {
        api.route(&format!("POST /v1/jobs/{{id}}/{action}"), name, summary)
        .optional::<String>("request_id").returns::<Accepted<JobStatus>>(200);
    }
    api.route("GET /v1/jobs/{id}/tasks", "list_tasks", "Lists the tasks of a run").returns::<Vec<StepTasks>>(200);
    api.route("POST /v1/jobs/{id}/tasks/cancel", "cancel_tasks", "Cancels some tasks")
        .body::<Selection>()
        .optional::<String>("request_id").returns::<Accepted<CancelledTasks>>(200);
    api.route("POST /v1/jobs/{id}/tasks/retry", "retry_tasks", "Runs some tasks again")
        .body::<RetryOptions>()
        .optional::<String>("request_id").returns::<Accepted<JobStatus>>(200);
    api.route("POST /v1/jobs/{id}/clean", "clean_run", "Deletes the results of a run")
        .optional::<String>("request_id").returns::<Accepted<Cleaned>>(200);
    api.route("GET /v1/jobs/{id}/outputs", "list_outputs", "Lists the steps with outputs")
        .optional::<bool>("superseded").returns::<Vec<StepOutputs>>(200);
    api.route("GET /v1/jobs/{id}/outputs/{step}/{index}", "list_task_outputs", "Lists the outputs of a task")
        .returns::<TaskOutputs>(200);
    api.route("GET /v1/jobs/{id}/outputs/{step}/{index}/file", "read_output", "Reads a part of an output")
        .required::<String>("path").optional::<u64>("offset").returns_bytes();
    api.route("GET /v1/results", "get_results", "Shows the size of results, and the runs with some on an agent")
        .optional::<String>("agent").returns::<KeptResults>(200);
    api.route("GET /v1/uploads", "list_uploads", "Lists the archives in use").returns::<Vec<UploadStatus>>(200);
    api.route("GET /v1/uploads/{checksum}", "read_upload", "Reads a part of an archive")
        .required::<String>("role").optional::<u64>("offset").returns_bytes();
    api.route("PUT /v1/uploads/{checksum}", "append_upload", "Stores a part of an archive")
        .required::<String>("role").optional::<u64>("offset").optional::<u64>("length")
        .bytes().returns::<Map<String, Value>>(200);
    api.assert_is_current(&[include_str!("../http_api.rs"), include_str!("../uploads/http_api.rs")]);
}
