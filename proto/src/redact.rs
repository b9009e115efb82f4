//! Redaction of sensitive data from URIs, tasks and statuses. It is applied to logs, to error messages, and to
//! responses for callers whose only permission is `list`, which shows status but no contents.
//!
//! The functions destructure each message without `..`, so a new field causes a compile error until it is either kept
//! or redacted in this file.

use std::net::SocketAddr;

use crate::internal::restore::{LAUNCH_LABEL, SECRETS_LABEL};
use crate::v1::task_status::Reason;
use crate::{secrets, v1};

/// A URI or path without user info, query and fragment, which often hold credentials. It need not be well-formed.
#[must_use]
pub fn uri(uri: &str) -> String {
    let is_scheme = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.:".contains(c));
    let (scheme, rest) = match uri.find("://") {
        Some(end) if is_scheme(&uri[..end]) => uri.split_at(end + 3),
        _ => ("", uri),
    };
    let rest = &rest[user_info_length(rest)..];
    format!("{scheme}{}", prefix_before(rest, &['?', '#']))
}

/// Returns the length of the `user:password@` prefix of `text`, or 0. It tolerates unescaped `/`, `?` and `@`, which
/// passwords often contain.
fn user_info_length(text: &str) -> usize {
    let authority = prefix_before(text, &['/', '?', '#']);
    let port = authority.split_once(':').filter(|_| !authority.starts_with('['));
    let has_password = port.is_some_and(|(_, port)| !port.bytes().all(|byte| byte.is_ascii_digit()));
    if !has_password && !authority.contains('@') {
        return 0;
    }
    let end = prefix_before(text, &['?', '#']).rfind('@').or_else(|| text.find('@'));
    end.map_or(0, |end| end + 1)
}

fn prefix_before<'a>(text: &'a str, delimiters: &[char]) -> &'a str {
    text.find(delimiters).map_or(text, |end| &text[..end])
}

/// Free text in which every `scheme://…` is redacted like a [`uri`]. White space ends a URI.
#[must_use]
pub fn text(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    for word in text.split_inclusive(char::is_whitespace) {
        let trimmed = word
            .trim_end()
            .trim_end_matches(['`', '"', '\'', ')', ':', ';', ',', '.']);
        match trimmed.find("://") {
            Some(start) => result.extend([&word[..start], uri(&trimmed[start..]).as_str(), &word[trimmed.len()..]]),
            None => result.push_str(word),
        }
    }
    result
}

/// Redacts a status for callers that may only list tasks. Removes `data`, which holds the output of checks, and
/// credentials in URIs.
pub fn status(status: &mut v1::TaskStatus) {
    let (reason, is_running) = (status.reason(), status.state() == v1::TaskState::TaskRunning);
    let v1::TaskStatus {
        task_id: _,
        state: _,
        data,
        message,
        agent_id: _,
        timestamp: _,
        executor_id: _,
        healthy,
        source: _,
        reason: _,
        uuid: _,
        labels: _,
        container_status: _,
        unreachable_time: _,
        check_status,
        limitation: _,
        exit_status: _,
    } = status;
    *data = None;
    let passed = match reason {
        Reason::TaskHealthCheckStatusUpdated if is_running => Some(*healthy == Some(true)),
        Reason::TaskCheckStatusUpdated if is_running => {
            Some(check_status.and_then(|check| check.command?.exit_code) == Some(0))
        }
        _ => None,
    };
    *message = match passed {
        // Older agents put the output of a passed check into the message.
        Some(true) => None,
        Some(false) => message.as_deref().map(without_output).map(text),
        None => message.as_deref().map(text),
    };
}

/// Strips the output of a failed command or gRPC check, which older agents append to the status message.
fn without_output(message: &str) -> &str {
    let Some((head, rest)) = message.split_once(": ") else {
        return message;
    };
    if head.starts_with("exited with code ") {
        return head;
    }
    match rest.find(": ") {
        Some(end) if head.parse::<SocketAddr>().is_ok() => &message[..head.len() + 2 + end],
        _ => message,
    }
}

/// Redacts a task for callers that may only list tasks.
pub fn task(task: &mut v1::Task) {
    secrets::hide_in_task(task);
    let v1::Task {
        name: _,
        task_id: _,
        framework_id: _,
        executor_id: _,
        agent_id: _,
        state: _,
        resources: _,
        statuses,
        status_update_state: _,
        status_update_uuid: _,
        labels,
        discovery: _,
        container,
        user: _,
        health_check,
        kill_policy: _,
        limits: _,
    } = task;
    if let Some(labels) = labels {
        labels
            .labels
            .retain(|label| label.key != LAUNCH_LABEL && label.key != SECRETS_LABEL);
    }
    statuses.iter_mut().for_each(status);
    container.as_deref_mut().into_iter().for_each(redact_container);
    health_check.as_deref_mut().into_iter().for_each(redact_check);
}

/// Redacts an executor for callers that may only list tasks.
#[allow(deprecated, reason = "every field is named")]
pub fn executor(executor: &mut v1::ExecutorInfo) {
    secrets::hide_in_executor(executor);
    let v1::ExecutorInfo {
        executor_id: _,
        data,
        resources: _,
        command,
        framework_id: _,
        name: _,
        source: _,
        container,
        discovery: _,
        shutdown_grace_period: _,
        labels: _,
        r#type: _,
    } = executor;
    *data = None;
    command.iter_mut().for_each(redact_command);
    container.as_deref_mut().into_iter().for_each(redact_container);
}

fn redact_check(check: &mut v1::HealthCheck) {
    let v1::HealthCheck {
        http,
        delay_seconds: _,
        interval_seconds: _,
        timeout_seconds: _,
        consecutive_failures: _,
        grace_period_seconds: _,
        command,
        r#type: _,
        tcp: _,
        grpc: _,
    } = check;
    command.iter_mut().for_each(redact_command);
    if let Some(path) = http.as_mut().and_then(|http| http.path.as_mut()) {
        *path = uri(path);
    }
}

/// Command lines hold passwords as often as environments do.
fn redact_command(command: &mut v1::CommandInfo) {
    let v1::CommandInfo {
        uris,
        environment,
        value,
        user: _,
        shell: _,
        arguments,
    } = command;
    (*environment, *value) = (None, None);
    arguments.clear();
    for artifact in uris {
        artifact.value = uri(&artifact.value);
    }
}

fn redact_container(container: &mut v1::ContainerInfo) {
    let v1::ContainerInfo {
        r#type: _,
        volumes,
        docker,
        hostname: _,
        mesos,
        network_infos: _,
        linux_info: _,
        rlimit_info: _,
        tty_info: _,
        stdin: _,
    } = container;
    if let Some(docker) = docker {
        docker.parameters.clear();
    }
    let root_image = mesos.as_mut().and_then(|mesos| mesos.image.as_mut());
    let volume_images = volumes.iter_mut().filter_map(|volume| volume.image.as_mut());
    for appc in volume_images.chain(root_image).filter_map(|image| image.appc.as_mut()) {
        appc.name = uri(&appc.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_loses_user_info_query_and_fragment() {
        for (given, redacted) in [
            ("https://h:8443/a/b.tgz?sig=s3cret#s3cret", "https://h:8443/a/b.tgz"),
            ("https://me:s3cret@h/a", "https://h/a"),
            ("https://s3cret@h", "https://h"),
            ("https://me:s3/c@ret@h/a?mail=a@s3cret", "https://h/a"),
            ("https://me:s3?cret@h/a?b", "https://h/a"),
            ("me:s3cret@h/a", "h/a"),
            ("jdbc:postgresql://me:s3cret@h/db", "jdbc:postgresql://h/db"),
            ("/health?s3cret&from=http://h/", "/health"),
            ("https://h/@scope/a@1.tgz", "https://h/@scope/a@1.tgz"),
            ("http://[::1]:80/a@b", "http://[::1]:80/a@b"),
            ("file:///srv/ä@b", "file:///srv/ä@b"),
            ("", ""),
        ] {
            assert_eq!(uri(given), redacted, "{given}");
        }
    }

    #[test]
    fn text_keeps_all_but_the_credentials() {
        let given = "what? `http://me:s3cret@h/a?s3cret`: to https://o/b?sig=s3cret;\nme@h ://";
        assert_eq!(text(given), "what? `http://h/a`: to https://o/b;\nme@h ://");
    }

    #[test]
    fn check_messages_of_older_agents_lose_the_output() {
        for (healthy, message, redacted) in [
            (true, "s3cret", None),
            (false, "exited with code 4: s3cret: a", Some("exited with code 4")),
            (
                false,
                "127.0.0.1:80: Internal error: s3cret",
                Some("127.0.0.1:80: Internal error"),
            ),
            (
                false,
                "GET http://127.0.0.1:80/a?s3cret: status 500",
                Some("GET http://127.0.0.1:80/a: status 500"),
            ),
            (false, "no answer within 1 s", Some("no answer within 1 s")),
        ] {
            let mut update = v1::TaskStatus {
                state: v1::TaskState::TaskRunning.into(),
                reason: Some(Reason::TaskHealthCheckStatusUpdated.into()),
                healthy: Some(healthy),
                message: Some(message.into()),
                ..Default::default()
            };
            status(&mut update);
            assert_eq!(update.message.as_deref(), redacted);
        }
    }

    #[test]
    fn tasks_and_executors_lose_their_contents() {
        let address = "https://h/a?s3cret";
        let command = v1::CommandInfo {
            value: Some("s3cret".into()),
            arguments: vec!["s3cret".into()],
            environment: Some(v1::Environment {
                variables: vec![v1::environment::Variable {
                    value: Some("s3cret".into()),
                    ..Default::default()
                }],
            }),
            uris: vec![v1::command_info::Uri {
                value: address.into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut of_task = v1::Task {
            health_check: Some(Box::new(v1::HealthCheck {
                command: Some(command.clone()),
                http: Some(v1::health_check::HttpCheckInfo {
                    path: Some("/a?s3cret".into()),
                    ..Default::default()
                }),
                ..Default::default()
            })),
            statuses: vec![v1::TaskStatus {
                message: Some(address.into()),
                data: Some(b"s3cret".to_vec()),
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut of_executor = v1::ExecutorInfo {
            command: Some(command),
            data: Some(b"s3cret".to_vec()),
            ..Default::default()
        };
        task(&mut of_task);
        executor(&mut of_executor);
        assert!(!format!("{of_task:?}{of_executor:?}").contains("s3cret"));
        assert_eq!((&of_task.statuses[0].data, &of_executor.data), (&None, &None));
        assert_eq!(of_task.statuses[0].message(), "https://h/a");
    }
}
