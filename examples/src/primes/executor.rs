//! The executor: counts the primes in each task's range on a thread.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proffer_sdk::executor::{Context, Executor, Options};
use proffer_sdk::proto::v1::{KillPolicy, TaskId, TaskInfo, TaskState, TaskStatus};

/// A thread's result; `primes` is `None` if the task was killed.
struct CountResult {
    task_id: TaskId,
    primes: Option<usize>,
}

#[derive(Default)]
struct Counter {
    /// The cancellation flag of each running task.
    cancel_flags: HashMap<TaskId, Arc<AtomicBool>>,
}

impl Executor for Counter {
    type Message = CountResult;

    async fn launch(&mut self, context: &mut Context<CountResult>, task: TaskInfo) {
        let Some(range) = super::decode_range(task.data()) else {
            return context.failed(&task.task_id, "the task's data is not a range FROM..TO");
        };
        context.running(&task.task_id);
        let stop = Arc::new(AtomicBool::new(false));
        self.cancel_flags.insert(task.task_id.clone(), Arc::clone(&stop));
        let sender = context.sender();
        std::thread::spawn(move || {
            wait_for_test(&stop);
            let counted = CountResult {
                task_id: task.task_id,
                primes: count(range, &stop),
            };
            // The receiver is gone only when the executor shuts down.
            let _ = sender.send(counted);
        });
    }

    async fn message(&mut self, context: &mut Context<CountResult>, CountResult { task_id, primes }: CountResult) {
        self.cancel_flags.remove(&task_id);
        match primes {
            Some(primes) => context.update(TaskStatus {
                data: Some(primes.to_string().into()),
                ..context.status(&task_id, TaskState::TaskFinished)
            }),
            None => context.killed(&task_id),
        }
    }

    async fn kill(&mut self, _: &mut Context<CountResult>, task_id: TaskId, _: Option<KillPolicy>) {
        if let Some(stop) = self.cancel_flags.get(&task_id) {
            stop.store(true, Ordering::Relaxed);
        }
    }
}

/// Runs the executor, configured by its environment, until it is shut down.
pub(super) async fn run() -> anyhow::Result<()> {
    proffer_sdk::executor::run(Counter::default(), Options::from_environment()?).await?;
    Ok(())
}

/// Waits until the file named by `PRIMES_WAIT_FOR` exists. A test sets it, so that its faults hit running tasks.
fn wait_for_test(stop: &AtomicBool) {
    let Some(file) = std::env::var_os("PRIMES_WAIT_FOR") else {
        return;
    };
    while !std::path::Path::new(&file).exists() && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

fn count(range: Range<u64>, stop: &AtomicBool) -> Option<usize> {
    let mut primes = 0;
    for number in range {
        if stop.load(Ordering::Relaxed) {
            return None;
        }
        primes += usize::from(is_prime(number));
    }
    Some(primes)
}

fn is_prime(number: u64) -> bool {
    number >= 2
        && (2..)
            .take_while(|divisor| divisor * divisor <= number)
            .all(|divisor| !number.is_multiple_of(divisor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primes_are_counted_until_cancelled() {
        let stop = AtomicBool::new(false);
        assert_eq!(count(0..100, &stop), Some(25));
        stop.store(true, Ordering::Relaxed);
        assert_eq!(count(0..100, &stop), None);
    }
}
