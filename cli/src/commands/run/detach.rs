//! `proffer run --detach`: submits the command as a batch job.

use serde_json::json;

use super::RunArgs;
use crate::commands::ClusterArgs;
use crate::commands::job::{self, TaskFlags};
use crate::exit::Failure;

pub(super) async fn submit(cluster: &ClusterArgs, args: &RunArgs) -> Result<(), Failure> {
    let command = if args.program().is_some() { "argv" } else { "arguments" };
    let fields = json!({
        "name": args.name,
        "role": args.role,
        "user": args.user,
        "image": args.image,
        "time_limit": args.time_limit.map(|limit| limit.as_secs_f64()),
        command: args.command,
    });
    let flags = TaskFlags {
        env: args.env.clone(),
        secret: args.secret.clone(),
        fetch: args.fetch.clone(),
        attribute: args.attribute.clone(),
        upload: args.upload.clone(),
    };
    job::submit_command(cluster, [fields, args.resources.to_job_fields()], &flags).await
}
