//! The soak test, and a short form that checks the test itself.

use std::io::Write as _;
use std::time::Duration;

use proffer_tests::require_isolation;
use proffer_tests::soak::Soak;

#[tokio::test]
#[ignore = "run by .ci/run long"]
async fn memory_descriptors_and_disk_level_off() -> anyhow::Result<()> {
    anyhow::ensure!(
        proffer_tests::capabilities::can_isolate(),
        "the soak test needs a host that can isolate containers"
    );
    let minutes = std::env::var("PROFFER_SOAK_MINUTES").map_or(Ok(120), |text| text.parse::<u64>())?;
    let mut soak = Soak::start("soak", Duration::from_secs(minutes * 60)).await?;
    while soak.sample().await? {}
    let growing = soak.finish().await?;
    anyhow::ensure!(growing.is_empty(), "still growing: {}", growing.join(", "));
    Ok(())
}

/// A few seconds are all warm-up, so other series may grow too.
#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_workload_runs_and_a_growing_file_is_reported() -> anyhow::Result<()> {
    require_isolation!();
    let mut soak = Soak::start("soak-short", Duration::from_secs(5)).await?;
    let mut file = std::fs::File::create(soak.directory("services").join("leak"))?;
    while soak.sample().await? {
        file.write_all(&vec![1; 512 << 10])?;
    }
    // The agent ignores a file whose name is not a number.
    std::fs::write(soak.history().join("leak"), vec![1; 2 << 20])?;
    std::fs::write(soak.registry_cache().join("leak"), vec![1; 80 << 20])?;
    let growing = soak.finish().await?;
    let grows = |series: &str| growing.iter().any(|name| name == series);
    assert!(grows("services disk") && !grows("streaming disk"), "{growing:?}");
    assert!(grows("agent history"), "{growing:?}");
    assert!(grows("registry cache"), "{growing:?}");
    Ok(())
}
