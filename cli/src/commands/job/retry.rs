//! `proffer job retry`: runs tasks of a finished run again, optionally with new code or resources.

use std::path::PathBuf;

use proffer_jobs::selection::RetryOptions;
use proffer_jobs::spec::mark_inline_secrets;
use proffer_jobs::status::JobStatus;
use serde_json::json;

use super::spec::{LocalJob, StepFlags, TaskFlags, read_file};
use super::{RequestArgs, SelectionArgs, Target, WaitArgs, upload, wait};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    request: RequestArgs,
    /// Also repeat tasks with `at_most_once`.
    #[arg(long)]
    force: bool,
    /// New priority within the role, from -1000 to 1000.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Job file or script that replaces the run's specification. Its steps and arrays must be the same.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// New output, in place of the earlier ones, if the step keeps no successful task; can be repeated.
    #[arg(long, value_name = "PATH")]
    outputs: Vec<String>,
    #[command(flatten)]
    step: StepFlags,
    #[command(flatten)]
    task: TaskFlags,
    /// New program and its arguments, or the arguments of the script.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(super) async fn run(target: &Target, args: &RetryArgs) -> Result<(), Failure> {
    let file = args
        .file
        .as_ref()
        .map(|path| read_file(path, &args.command, args.request.request_id.as_deref()));
    let (job, directory) = file.transpose()?.unzip();
    let others = json!({
        "argv": job.is_none().then_some(&args.command),
        "priority": args.priority,
        "outputs": args.outputs,
    });
    let mut options = RetryOptions {
        tasks: args.selection.to_selection(),
        force: args.force,
        fields: args.task.with([json!(args.step), others]),
        job,
        upload: None,
    };
    mark_inline_secrets(&mut options.fields);
    options.job.iter_mut().for_each(mark_inline_secrets);
    let run = target.run_status().await?;
    let target = target.with_id(run.stable_id());
    if let Some(directory) = args.task.upload.clone().or(directory.flatten()) {
        // The programs that the upload must be able to start. An older scheduler has no route for them.
        let stored = target.spec().await.unwrap_or_default();
        let mut programs = options.job.clone().unwrap_or(stored);
        programs.extend(options.fields.clone());
        if let Some(archive) = LocalJob::new(programs, Some(&directory))?.archive {
            upload::send(&target.scheduler, run.role, &archive).await?;
            let is_new = options.job.is_some() || run.upload.as_ref() != Some(&archive.checksum);
            // A repetition must have the same body, although the run has the upload by then.
            options.upload = (is_new || args.request.request_id.is_some()).then_some(archive.checksum);
        }
    }
    let request_id = args.request.request_id.as_deref();
    let status: JobStatus = if options == RetryOptions::default() {
        target.post("retry", None, request_id).await?
    } else {
        target.post("tasks/retry", Some(json!(options)), request_id).await?
    };
    eprintln!("retrying {}: {}", status.id, status.tasks);
    match args.wait.wait {
        Some(seconds) => wait::until_finished(&target.scheduler, &status, seconds).await,
        None => Ok(()),
    }
}
