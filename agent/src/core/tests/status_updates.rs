//! Status updates with a master that retries them.

use super::run;

const RUNNING: &str = "0 attach
    0 master-retries
    0 registered
    0 launch t
    1 started c1 42";

/// Returns the times and contents of the messages about the task `t`, once it runs.
fn sent(script: &str) -> Vec<String> {
    let transcript = run(&format!("{RUNNING}\n{script}"));
    let (mut time, mut sent) = ("", Vec::new());
    for line in transcript.lines() {
        if let Some(input) = line.strip_prefix("> ") {
            time = input.split(' ').next().unwrap();
        } else if let Some(message) = line.strip_prefix("send ").filter(|line| !line.starts_with("register")) {
            sent.push(format!("{time} {message}"));
        }
    }
    assert_eq!(sent.remove(0), "1 u1 t running");
    sent
}

#[test]
fn a_short_task_sends_each_update_once() {
    let script = "2 exit c1 code 0
        500 ack t u1
        1002 tick
        600000 tick";
    let sent = sent(script);
    assert_eq!(sent.len(), 2, "{sent:?}");
    assert_eq!(sent[0], "2 freed t");
    assert!(sent[1].starts_with("500 u2 t finished"), "{sent:?}");
}

#[test]
fn a_newer_state_is_reported_once_if_the_acknowledgement_is_late() {
    let script = "60000 tick
        60001 exit c1 code 0
        61000 tick
        61001 tick
        600000 tick";
    assert_eq!(sent(script), ["60001 freed t", "61001 u1 t running latest finished"]);
}

#[test]
fn an_update_is_sent_again_after_each_registration() {
    let script = "2 detach
        3 attach
        3 master-retries
        3 registered
        600000 tick";
    assert_eq!(sent(script), ["3 u1 t running"]);
}

#[test]
fn retries_resume_with_an_older_master() {
    let script = "2 detach
        3 attach
        3 registered
        10003 tick";
    assert_eq!(sent(script), ["3 u1 t running", "10003 u1 t running"]);
}
