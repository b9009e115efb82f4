//! The generator of the OpenAPI description.

use proffer_control_api::openapi::Description;
use serde_json::{Map, Value};

use crate::outputs::{Cleaned, StepOutputs, TaskOutputs};
use crate::selection::{RetryOptions, Selection};
use crate::status::{Accepted, Cancelled, CancelledTasks, JobStatus, Removed, StepTasks};
use crate::uploads::UploadStatus;

/// A job file, as `docs/reference/jobs/README.md` describes it.
type JobFile = Map<String, Value>;

#[test]
#[rustfmt::skip]
fn the_description_is_current() {
    let mut api = Description::new("jobs", "Proffer batch jobs");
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
        .returns::<Vec<StepOutputs>>(200);
    api.route("GET /v1/jobs/{id}/outputs/{step}/{index}", "list_task_outputs", "Lists the outputs of a task")
        .returns::<TaskOutputs>(200);
    api.route("GET /v1/jobs/{id}/outputs/{step}/{index}/file", "read_output", "Reads a part of an output")
        .required::<String>("path").optional::<u64>("offset").returns_bytes();
    api.route("GET /v1/uploads", "list_uploads", "Lists the archives in use").returns::<Vec<UploadStatus>>(200);
    api.route("GET /v1/uploads/{checksum}", "read_upload", "Reads a part of an archive")
        .required::<String>("role").optional::<u64>("offset").returns_bytes();
    api.route("PUT /v1/uploads/{checksum}", "append_upload", "Stores a part of an archive")
        .required::<String>("role").optional::<u64>("offset").optional::<u64>("length")
        .bytes().returns::<Map<String, Value>>(200);
    api.assert_is_current(&[include_str!("../http_api.rs"), include_str!("../uploads/http_api.rs")]);
}
