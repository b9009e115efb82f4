//! `proffer run --detach`: submits the command as a batch job.

use proffer_task_spec::constraints::{Constraint, Operator};
use serde_json::json;

use super::RunArgs;
use crate::commands::ClusterArgs;
use crate::commands::job::{self, TaskFlags};
use crate::exit::Failure;

pub(super) async fn submit(cluster: &ClusterArgs, args: &RunArgs) -> Result<(), Failure> {
    let command = if args.program().is_some() { "argv" } else { "arguments" };
    let attributes = args.attribute.iter().cloned();
    let attributes = attributes.map(|(name, value)| Constraint::new(name, Operator::Cluster(Some(value))));
    let constraints: Vec<Constraint> = attributes.chain(args.constraint.clone()).collect();
    let container = args.container.to_options()?;
    let fields = json!({
        "name": args.name,
        "role": args.role,
        "user": args.user,
        "image": args.image,
        "image_pull_secret": container.image_pull_secret,
        "capabilities": container.capabilities,
        "rlimits": container.rlimits,
        "time_limit": args.time_limit.map(|limit| limit.as_secs_f64()),
        "constraints": constraints,
        command: args.command,
    });
    let flags = TaskFlags {
        env: args.env.clone(),
        secret: args.secret.clone(),
        fetch: args.fetch.clone(),
        attribute: Vec::new(),
        volume: args.volume.clone(),
        upload: args.upload.clone(),
    };
    job::submit_command(cluster, [fields, json!(args.resources.to_spec())], &flags).await
}
