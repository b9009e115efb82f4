//! The flags and the start-up of the batch scheduler.

use anyhow::Context as _;
use proffer_proto::v1::framework_info::capability;
use proffer_sdk::program::{self, LeadershipTerm, Program};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::{Driver, Roles};
use proffer_units::unix_time;

use crate::http_api;
use crate::queue::Queue;
use crate::scheduler::Jobs;
use crate::store::Store;

/// Run the scheduler of batch jobs
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "proffer-jobs", version, mut_args(program::workload_help("jobs", "tasks")))]
pub struct Args {
    /// The flags that all schedulers share.
    #[command(flatten)]
    pub program: program::Args,
}

struct JobsProgram {
    default_role: String,
    /// It outlives a term, because a restore of the masters can end one.
    cache: WriteCache,
}

/// Runs the scheduler until SIGTERM or SIGINT. Tasks keep running after it exits.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    let mut config = args.program.config();
    config.is_shared = true;
    config.namespace = program::namespace("jobs/", &config.name);
    let jobs = JobsProgram {
        default_role: config.role.clone(),
        cache: WriteCache::default(),
    };
    program::main(&args.program, async { Ok(program::listen(config, jobs).await?) })
}

impl Program for JobsProgram {
    type Scheduler = Jobs;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Jobs>, ())> {
        let opened = Store::open(term.state().clone(), term.fence().clone(), self.cache.clone()).await;
        let (store, entries) = opened.context("failed to load the stored jobs")?;
        let entries = entries.iter().map(|entry| (entry.key.as_str(), &entry.value[..]));
        let queue = Queue::load(unix_time::milliseconds(unix_time::now()), entries)?;
        // Without the capability, agents that have GPUs are not offered at all.
        let framework = term.framework().capability(capability::Type::GpuResources).revocable();
        let roles = Roles::new(&self.default_role, framework, term.masters().clone());
        let driver = Jobs::driver(queue, store, roles, term.options());
        term.answer(http_api::router(driver.sender()));
        Ok((driver, ()))
    }
}
