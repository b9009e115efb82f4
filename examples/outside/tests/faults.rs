use std::{fs, process::Command};

use proffer_sdk::testing::{LocalCluster, StandardFaults};

#[tokio::test]
async fn each_command_completes_once() -> anyhow::Result<()> {
    let test = async |cluster: &mut LocalCluster| {
        // The workload: each command runs until the faults are over, and then records its number.
        let over = cluster.faults_over_file();
        let results = cluster.shared_directory().join("results");
        let commands = cluster.shared_directory().join("commands");
        let line = |n| format!("until [ -e {over:?} ]; do sleep 0.2; done; echo {n} >> {results:?}\n");
        fs::write(&commands, (1..=4).map(line).collect::<String>())?;

        let mut batch = Command::new(env!("CARGO_BIN_EXE_batch"));
        StandardFaults::new(batch.arg(commands)).run(cluster).await?;

        // The final check: each command has completed once, and another run repeats none.
        let again = cluster.start_scheduler(&batch)?;
        assert!(cluster.scheduler(again).wait().await?.success());
        let results = fs::read_to_string(results)?;
        let mut numbers: Vec<&str> = results.lines().collect();
        numbers.sort();
        assert_eq!(numbers, ["1", "2", "3", "4"]);
        Ok(())
    };
    LocalCluster::for_faults().run(test).await
}
