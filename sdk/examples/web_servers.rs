use std::time::{Duration, Instant};

use proffer_sdk::clap::{self, Parser};
use proffer_sdk::offers::{Matcher, Strategy};
use proffer_sdk::program::{self, LeadershipTerm, Program};
use proffer_sdk::{Context, Demand, Driver, EndedAttempt, HandlerResult, Offers, RequestOptions, Scheduler, Task};

const SERVERS: [&str; 3] = ["a", "b", "c"];
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Keeps three web servers running
#[derive(Parser, Clone)]
#[command(name = "web")]
struct Args {
    #[command(flatten)]
    program: program::Args,
    /// Shell command of a server
    #[arg(default_value = "exec python3 -m http.server $PORT_HTTP")]
    command: String,
}

struct Web {
    server: Task,
    not_before: Instant,
}

impl Web {
    fn missing(&self, context: &Context<()>) -> Vec<&'static str> {
        let is_due = |key: &&str| context.attempt(key).is_none() && Instant::now() >= self.not_before;
        SERVERS.into_iter().filter(is_due).collect()
    }
}

impl Scheduler for Web {
    type Message = ();

    fn after_event(&mut self, context: &mut Context<()>) {
        let count = self.missing(context).len() as u32;
        let mut options = RequestOptions::default();
        options.avoid = context.attempts().map(|attempt| attempt.agent_id.clone()).collect();
        let mut demand = Demand::new();
        demand.add_with(context.role(), self.server.shape(), count, options);
        context.set_demand(demand);
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        for attempt in context.attempts() {
            matcher.running("web", &attempt.agent_id);
        }
        for key in self.missing(context) {
            if let Some(place) = matcher.place(self.server.shape()) {
                context.launch_attempt(key, place, self.server.clone());
            }
        }
    }

    async fn attempt_ended(&mut self, _: &mut Context<()>, ended: &EndedAttempt) -> HandlerResult {
        tracing::warn!("replacing server {}: {ended}", ended.key);
        self.not_before = Instant::now() + RESTART_DELAY;
        Ok(())
    }
}

impl Program for Args {
    type Scheduler = Web;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Web>, ())> {
        let (attempts, _) = term.load(&[]).await?;
        let server = Task::command("web", &self.command).cpus(0.1).mem(64.0).port("http");
        let web = Web {
            server: server.strategy("web", Strategy::Unique).long_running(),
            not_before: Instant::now(),
        };
        let options = term.options().tick(RESTART_DELAY);
        Ok((Driver::new(web, options).with_attempts(attempts), ()))
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    args.program.run(args.clone())
}
