//! Workers accept only peers of their own attempt, and encrypt traffic between hosts.

use std::fs;

use proffer_streaming::report::Exit;

use crate::jobs::attempt::Job;
use crate::jobs::bids::csv_rows;
use crate::jobs::relay::Relay;

/// A local address that is never a connection's source, so it looks like another host.
const ELSEWHERE: &str = "127.0.0.9";
const HERE: &str = "127.0.0.1";

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_worker_with_the_secret_of_another_attempt_is_refused() {
    for host in [HERE, ELSEWHERE] {
        let mut job = Job::new(Some(1_000), None);
        job.host = Some(host);
        job.secrets = vec!["that of this attempt", "that of another one"];
        job.tuning.connect_ms = 3_000;
        job.begin(2);
        assert_eq!(job.exits(), [Some(Exit::PeersMissing); 2], "{}", job.logs());
        let logs = job.logs();
        assert!(
            logs.contains("rejected the connection: it has a different secret"),
            "{logs}"
        );
        assert!(logs.contains("rejected a connection from a worker"), "{logs}");
        assert_eq!(job.rows(), Vec::<String>::new());
    }
}

#[test]
fn traffic_between_hosts_is_encrypted() {
    const SECRET: &str = "swordfish-7351";
    for host in [HERE, ELSEWHERE] {
        let mut job = Job::new(None, None);
        let (out, read) = (job.bids.out.clone(), job.bids.out.with_file_name("read"));
        fs::create_dir_all(&read).unwrap();
        for file in 0..8 {
            let lines = (0..100).map(|number| format!("{{\"name\": \"customer-{number}\"}}\n"));
            fs::write(read.join(file.to_string()), lines.collect::<String>()).unwrap();
        }
        job.sql = Some(format!(
            "CREATE SOURCE visits (name VARCHAR) WITH (connector = 'files', path = '{}/*', format = 'json', bounded = 'true');
             CREATE SINK totals WITH (connector = 'files', path = '{}', format = 'csv') AS
             SELECT name, COUNT(*) AS visits FROM visits GROUP BY name;",
            read.display(),
            out.display()
        ));
        job.host = Some(HERE);
        job.secrets = vec![SECRET; 2];
        job.relay = Some(Relay::start(host));
        job.begin(2);
        assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
        let mut expected: Vec<String> = (0..100).map(|number| format!("customer-{number} 8")).collect();
        expected.sort();
        assert_eq!(csv_rows(&out), expected);
        let relay = job.relay.as_ref().unwrap();
        // Traffic within a host is plain text, which shows that the test can detect it.
        assert_eq!(relay.heard("customer-"), host == HERE);
        assert!(!relay.heard(SECRET));
    }
}
