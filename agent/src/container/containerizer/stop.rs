//! Delivery of the stop signal (usually `SIGTERM`) to a container.
//!
//! If the container's main process is process 1 of its pid namespace and handles the signal, only that process gets the
//! signal, and it stops its own workers. In every other case the whole process group gets the signal.
//!
//! The kernel drops a signal that process 1 does not handle (pid_namespaces(7)), so such a program would keep running
//! until its grace period ends. The agent therefore emulates the signal's default action. Killing process 1 at once
//! would kill every process in the namespace, so the agent suspends process 1, signals the group, and kills process 1
//! when the rest of the group has exited.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use proffer_shim::pidfd;

use super::container::Container;

/// The interval for polling a process group for members.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a stop signal is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    /// To the process group.
    Group,
    /// To process 1 alone.
    MainProcess,
    /// To the process group. Process 1 has no handler, and is killed once the rest of the group has exited.
    DefaultAction,
}

/// Sends the stop signal. Must be called within the Tokio runtime.
pub(super) fn stop(container: Arc<Container>, signal: i32) -> io::Result<()> {
    let Some(main) = container.task() else { return Ok(()) };
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", container.task_pid()));
    let read = |file: &str| read(file).unwrap_or_default();
    let (before, status, after) = (read("syscall"), read("status"), read("syscall"));
    match delivery(&status, (before == after).then_some(&before), signal) {
        Delivery::Group => container.signal_group(signal),
        Delivery::MainProcess => pidfd::signal(main, signal),
        Delivery::DefaultAction => {
            let _ = container.reported_stop_signal.set(signal);
            pidfd::signal(main, libc::SIGSTOP)?;
            container.signal_group(signal)?;
            tokio::spawn(async move {
                while container.is_running() && has_live_children(container.task_pid()) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                // If this fails, the kill after the grace period still follows.
                let _ = container.terminate();
            });
            Ok(())
        }
    }
}

/// Chooses the delivery from the main process's `/proc` files `status` and `syscall`. The caller reads `syscall` before
/// and after `status`, and passes `None` if the two reads differ, because `status` may then belong to either system
/// call.
fn delivery(status: &str, syscall: Option<&str>, signal: i32) -> Delivery {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
    let has_signal = |name: &str| {
        let mask = field(name).and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
    };
    if field("NSpid:").and_then(|pids| pids.split_whitespace().last()) != Some("1") {
        return Delivery::Group;
    }
    // Init programs such as tini block signals and receive them with sigtimedwait(2). During that call, `SigBlk` omits
    // the awaited signals. If the system call is unknown, the process may have been in sigtimedwait too.
    let number = syscall.and_then(|text| text.split_whitespace().next()?.parse::<libc::c_long>().ok());
    let may_wait_for_signals = number.is_none_or(|number| number == libc::SYS_rt_sigtimedwait);
    if has_signal("SigCgt:") || has_signal("SigBlk:") || may_wait_for_signals {
        Delivery::MainProcess
    } else if has_signal("SigIgn:") {
        Delivery::Group
    } else {
        Delivery::DefaultAction
    }
}

/// Returns true if process 1 has live children in its process group, or if that cannot be determined.
fn has_live_children(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return true;
    };
    let is_live = |child: &str| {
        let stat = std::fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let (state, group) = (fields.next(), fields.nth(1).and_then(|group| group.parse().ok()));
        state != Some("Z") && group == Some(pid)
    };
    threads.flatten().any(|thread| {
        let children = std::fs::read_to_string(thread.path().join("children"));
        children.map_or(true, |children| children.split_whitespace().any(is_live))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_action_is_applied_only_if_process_1_certainly_drops_the_signal() {
        let (asleep, waiting) = (
            format!("{} 0x1", libc::SYS_read),
            format!("{} 0x1", libc::SYS_rt_sigtimedwait),
        );
        for (pids, mask, syscall, expected) in [
            ("900\t2", "SigCgt", Some(&*asleep), Delivery::Group),
            ("900\t2\t1", "SigCgt", Some(&asleep), Delivery::MainProcess),
            ("900\t2\t1", "SigBlk", Some(&asleep), Delivery::MainProcess),
            ("900\t2\t1", "SigIgn", Some(&asleep), Delivery::Group),
            ("900\t2\t1", "SigPnd", Some(&asleep), Delivery::DefaultAction),
            ("900\t2\t1", "SigPnd", Some(&waiting), Delivery::MainProcess),
            ("900\t2\t1", "SigPnd", Some("running"), Delivery::MainProcess),
            ("900\t2\t1", "SigPnd", None, Delivery::MainProcess),
        ] {
            let status = format!("NSpid:\t{pids}\n{mask}:\t0000000000004000\n");
            assert_eq!(
                delivery(&status, syscall, libc::SIGTERM),
                expected,
                "{status} {syscall:?}"
            );
        }
    }
}
