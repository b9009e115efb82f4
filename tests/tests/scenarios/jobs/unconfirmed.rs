//! The command against a scripted scheduler that does not confirm a change.

use anyhow::{Context as _, ensure};
use proffer_tests::Caller;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

/// In place of a status: the connection closes without a response.
const LOST: u16 = 0;

/// Responds to changes with these statuses, and then with the last one. Records their request lines.
async fn serve(listener: TcpListener, has_ids: bool, statuses: &[u16], seen: &mut Vec<String>) -> anyhow::Result<()> {
    let body = json!({ "request_ids": has_ids, "qualified_id": "a/x", "cancelled": [] }).to_string();
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await?.context("a request")?;
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}

        let mut status = 200;
        if !request.starts_with("GET") {
            status = statuses[seen.len().min(statuses.len() - 1)];
            seen.push(request);
        }
        if status != LOST {
            let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await?;
        }
    }
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_change_is_repeated_only_with_an_id_and_doubt_is_no_rejection() -> anyhow::Result<()> {
    for (command, has_ids, statuses, attempts, code, message) in [
        ("cancel", true, &[LOST, 503, 200][..], 3..4, 0, "repeating"),
        ("cancel", true, &[409], 1..2, 5, ""),
        ("cancel", true, &[LOST, 401], 2..3, 3, "may have taken effect"),
        ("cancel", false, &[LOST], 1..2, 3, "may have taken effect"),
        ("cancel --request-id=7", false, &[200], 0..1, 5, "0.1.4"),
        ("rm", true, &[LOST, 404], 2..3, 0, "removed x"),
        ("rm", true, &[404], 1..2, 4, ""),
        ("cancel --request-id=7", true, &[LOST], 2..200, 3, "7 was not confirmed"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let line = format!("job {command} x --control={address}");
        let anna = Caller::new("anna", &address, None)?;
        let mut process = anna.command(&Vec::from_iter(line.split(' ')));
        let mut seen = Vec::new();
        let output = tokio::select! {
            output = tokio::time::timeout(2 * proffer_tests::DEADLINE, process.output()) => output??,
            failure = serve(listener, has_ids, statuses, &mut seen) => return failure,
        };

        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(code) && errors.contains(message),
            "{line}: {output:?}"
        );
        ensure!(attempts.contains(&seen.len()), "{line}: {seen:?}");
        ensure!(
            seen.iter()
                .all(|request| *request == seen[0] && request.contains("request_id=") == has_ids)
        );
    }
    Ok(())
}
