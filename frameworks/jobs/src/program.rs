//! The flags and the start-up of the batch scheduler.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context as _;
use proffer_sdk::fenced_store::FencedStore;
use proffer_sdk::program::{self, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::{Driver, Roles};
use proffer_units::unix_time;
use tokio::sync::watch;

use crate::http_api;
use crate::queue::Queue;
use crate::scheduler::Jobs;
use crate::store::LAYOUT;
use crate::uploads::{Uploads, replication};

/// Run the scheduler of batch jobs
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "proffer-jobs", version, mut_args(program::workload_help("jobs", "tasks")))]
pub struct Args {
    /// The flags that all schedulers share.
    #[command(flatten)]
    pub program: program::Args,
    /// Directory for the uploads of jobs.
    #[arg(
        long,
        env = "PROFFER_JOBS_WORK_DIR",
        default_value = "/var/lib/proffer/jobs",
        value_name = "DIR"
    )]
    pub work_dir: PathBuf,
}

struct JobsProgram {
    default_role: String,
    /// The values that this process has stored on the masters, to be written again if the masters are restored from a
    /// backup. Such a restore can end the leadership term, so the cache outlives the term.
    cache: WriteCache,
    uploads: Arc<Uploads>,
    is_standby: watch::Sender<bool>,
}

/// Runs the scheduler until SIGTERM or SIGINT. Tasks keep running after it exits.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    let mut config = args.program.config();
    config.is_shared = true;
    config.namespace = program::namespace("jobs/", &config.name);
    let uploads = Arc::new(Uploads::new(
        args.work_dir.join(program::namespace("uploads-", &config.name)),
    ));
    let (is_standby, standby) = watch::channel(false);
    let replication = replication::run(
        uploads.clone(),
        config.masters.clone(),
        config.namespace.clone(),
        standby,
    );
    let jobs = JobsProgram {
        default_role: config.role.clone(),
        cache: WriteCache::default(),
        uploads,
        is_standby,
    };
    program::main(&args.program, async {
        tokio::spawn(replication);
        Ok(program::listen(config, jobs).await?)
    })
}

impl Program for JobsProgram {
    type Scheduler = Jobs;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Jobs>, ())> {
        self.is_standby.send_replace(false);
        let (state, fence, cache) = (term.state(), term.fence(), &self.cache);
        let open = || FencedStore::open(state.clone(), fence.clone(), cache.clone(), LAYOUT);
        let opened = retry_while_unavailable(open).await;
        let (store, entries) = opened.context("failed to load the stored jobs")?;
        let entries = entries.iter().map(|entry| (entry.key.as_str(), &entry.value[..]));
        let mut queue = Queue::load(unix_time::milliseconds(unix_time::now()), entries)?;
        queue.capacity = state.capacity().await;
        let framework = term.framework().revocable();
        let roles = Roles::new(&self.default_role, framework, term.masters().clone());
        let is_connected = Arc::new(AtomicBool::new(false));
        let uploads = self.uploads.clone();
        let driver = Jobs::driver(queue, store, uploads, roles, term.options(), is_connected.clone());
        let api = http_api::Api::new(driver.sender(), term.masters().clone(), driver.publisher());
        term.answer(http_api::router(api, self.uploads.clone(), is_connected));
        Ok((driver, ()))
    }

    fn stand_by(&mut self, active: Option<&str>) {
        self.is_standby.send_replace(active.is_some());
    }
}

#[cfg(test)]
mod tests;
