//! Tests of log rotation and output backpressure.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use proffer_agent::container::containerizer::{ContainerId, LogLimits};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::containerizer::host::{Host, UID, block_on, on_host, until};

/// Runs a test with small log limits.
fn with_little(test: &str, bytes_max: u64, files: u32, run: impl AsyncFnOnce(Host)) {
    let change =
        |config: &mut proffer_agent::container::containerizer::Config| config.logs = LogLimits { bytes_max, files };
    if let Some(host) = Host::configured("/tmp", test, change) {
        block_on(run(host));
    }
}

/// Returns the numbers of all retained lines, oldest first. Every line must be complete.
fn numbers(host: &Host, id: &str, name: &str, files: u32, bytes_max: u64) -> Vec<u64> {
    let mut text = String::new();
    for number in (0..files).rev() {
        let name = if number == 0 {
            name.to_owned()
        } else {
            format!("{name}.{number}")
        };
        let path = host.sandbox(id).join(name);
        let Ok(part) = fs::read_to_string(&path) else { continue };
        assert!(
            part.len() as u64 <= bytes_max,
            "{} has {} bytes",
            path.display(),
            part.len()
        );
        assert!(
            part.is_empty() || part.ends_with('\n'),
            "{} ends in a line",
            path.display()
        );
        let owner = path.metadata().unwrap();
        assert_eq!((owner.uid(), owner.mode() & 0o777), (UID, 0o640));
        text += &part;
    }
    let numbers = text
        .lines()
        .map(|line| line.strip_prefix("line ").unwrap_or_else(|| panic!("torn: {line:?}")));
    numbers.map(|number| number.parse().unwrap()).collect()
}

#[test]
fn output_is_divided_at_the_ends_of_lines_and_nothing_of_the_newest_is_missing() {
    with_little("rotation", 200_000, 4, async |host| {
        let lines = "seq -f 'line %.0f' 1 100000 & seq -f 'line %.0f' 1 50000 >&2; wait";
        assert_eq!(host.run(&host.shell("c", lines)).await.code, Some(0));
        for (name, last) in [("stdout", 100_000), ("stderr", 50_000)] {
            let kept = numbers(&host, "c", name, 4, 50_000);
            // At least three files, each nearly full.
            assert!(kept.len() > 3 * 25_000 / 12, "{name}: {} lines", kept.len());
            assert_eq!(kept.last(), Some(&last), "{name}");
            assert!(
                kept.windows(2).all(|pair| pair[1] == pair[0] + 1),
                "{name} misses a line"
            );
            assert!(!host.sandbox("c").join(format!("{name}.4")).exists());
        }
        host.finish().await;
    });
}

#[test]
fn nothing_is_lost_where_there_is_room() {
    on_host("room", async |host| {
        // More than a pipe holds, from several writers, which are killed at the end.
        let script = "for n in 1 2 3; do seq -f \"$n %.0f\" 1 9000 | sed -u '' & done; wait; echo done; kill -9 $$";
        let exit = host.run(&host.shell("c", script)).await;
        assert_eq!(exit.signal, Some(9));
        let output = host.output("c");
        assert_eq!(output.lines().count(), 27_001);
        for writer in 1..=3 {
            let prefix = format!("{writer} ");
            let own = output.lines().filter_map(|line| line.strip_prefix(&prefix));
            assert!(own.map(|n| n.parse::<u32>().unwrap()).eq(1..=9_000), "writer {writer}");
        }
        host.finish().await;
    });
}

#[test]
fn on_a_full_disk_the_oldest_output_goes_and_a_loss_is_told() {
    with_little("full disk", 4_000_000, 40, async |host| {
        let sandbox = host.sandbox("c");
        fs::create_dir_all(&sandbox).unwrap();
        mount("proffer-test", &sandbox, "tmpfs", MountFlags::empty(), c"size=400k").unwrap();
        // Each `seq` writes more than the disk and a pipe hold together.
        let script = "seq -f 'line %.0f' 1 200000; until [ -e go ]; do sleep 0.01; done; \
                      cat /dev/zero >filler 2>/dev/null; seq 1 400000 >&2; rm filler stdout.*; echo >&2";
        host.launch(&host.shell("c", script)).await;
        let has_all =
            |name: &str| fs::read_to_string(sandbox.join(name)).is_ok_and(|text| text.ends_with("line 200000\n"));
        until(
            || ["stdout", "stdout.1"].into_iter().find(|name| has_all(name)),
            "the last line",
        )
        .await;
        let kept = numbers(&host, "c", "stdout", 40, 100_000);
        fs::write(sandbox.join("go"), "").unwrap();
        let exit = host.wait("c").await;
        let errors =
            ["stderr.2", "stderr.1", "stderr"].map(|name| fs::read_to_string(sandbox.join(name)).unwrap_or_default());
        unmount(&sandbox, UnmountFlags::DETACH).unwrap();
        assert_eq!(exit.code, Some(0));
        assert!(exit.output_lost_bytes.is_some_and(|bytes| bytes > 0), "{exit:?}");
        assert!(
            kept[0] > 1 && kept.iter().copied().eq(kept[0]..=200_000),
            "from {}",
            kept[0]
        );
        assert!(
            errors
                .concat()
                .contains(" bytes of output were lost: no space was left]\n")
        );
        host.finish().await;
    });
}

#[test]
fn attached_output_waits_for_its_reader_until_the_lease_expires() {
    for files in [1, 3] {
        with_little(
            &format!("attached {files}"),
            50_000 * u64::from(files),
            files,
            async |host| {
                let mut spec = host.shell("c", "seq -f 'line %.0f' 1 100000");
                spec.attached = true;
                host.launch(&spec).await;
                let size = |name: &str| fs::metadata(host.sandbox("c").join(name)).map_or(0, |file| file.len());
                let is_full = || (files == 1 || size("stdout.1") > 0) && size("stdout") >= 25_000;
                until(|| is_full().then_some(()), "full files").await;
                assert_eq!(numbers(&host, "c", "stdout", files, 50_000)[0], 1);
                let lease = Duration::from_millis(100);
                host.containerizer()
                    .acknowledge_output(&spec.id, false, 0, lease)
                    .unwrap();
                let exit = host.wait("c").await;
                assert_eq!((exit.code, exit.output_bytes), (Some(0), Some(1_088_895)));
                assert_eq!(numbers(&host, "c", "stdout", files, 50_000).last(), Some(&100_000));
                host.finish().await;
            },
        );
    }
}

#[test]
fn a_line_without_end_is_bounded() {
    with_little("endless line", 40_000, 2, async |host| {
        let script = "head -c 299990 /dev/zero | tr '\\0' x; echo; echo end";
        assert_eq!(host.run(&host.shell("c", script)).await.code, Some(0));
        let size = |name: &str| fs::metadata(host.sandbox("c").join(name)).map_or(0, |file| file.len());
        assert!(size("stdout") <= 20_000 && size("stdout.1") <= 20_000 && size("stdout.2") == 0);
        let read = |name: &str| fs::read_to_string(host.sandbox("c").join(name)).unwrap();
        assert!(read("stdout.1").ends_with("x\n") && read("stdout") == "end\n");
        host.finish().await;
    });
}

#[test]
fn what_a_task_does_to_its_files_is_its_own_loss() {
    with_little("mischief", 40_000, 2, async |host| {
        // Puts directories and symlinks at the log paths, which matters because the supervisor is root.
        let script = "rm stdout; ln -s /etc/proffer-evil stdout; mkdir -p stdout.1/x; \
                      seq -f 'line %.0f' 1 20000; ls -ld /etc/proffer-evil >&2; echo still here > /dev/stderr";
        let exit = host.run(&host.shell("c", script)).await;
        assert_eq!(exit.code, Some(0));
        assert!(!std::path::Path::new("/etc/proffer-evil").exists());
        let errors = fs::read_to_string(host.sandbox("c").join("stderr")).unwrap();
        assert!(
            errors.contains("No such file") && errors.ends_with("still here\n"),
            "{errors}"
        );
        let last = fs::read_to_string(host.sandbox("c").join("stdout")).unwrap();
        assert!(last.len() <= 20_000 && last.ends_with("line 20000\n"));
        host.finish().await;
    });
}

#[test]
fn a_task_that_floods_can_be_killed() {
    with_little("flood", 1 << 20, 2, async |host| {
        host.launch(&host.program("c", &["yes", "a line that has no end"]))
            .await;
        until(|| host.sandbox("c").join("stdout.1").exists().then_some(()), "rotation").await;
        host.containerizer().destroy(&ContainerId("c".into())).unwrap();
        assert_eq!(host.wait("c").await.signal, Some(9));
        host.finish().await;
    });
}

/// A benchmark, not a test: prints the cost of output.
#[test]
#[ignore = "run by .ci/run measure"]
fn measure_output() {
    on_host("measure output", async |host| {
        let script = "dd if=/dev/zero bs=64k count=16384 2>/dev/null; dd if=/dev/zero bs=64k count=16384 of=direct 2>&1 | tail -1 >&2";
        for round in 0..3 {
            let id = format!("c{round}");
            let start = std::time::Instant::now();
            let exit = host.run(&host.shell(&id, script)).await;
            let log = fs::read_to_string(host.sandbox(&id).join("stderr")).unwrap();
            eprintln!(
                "1 GiB through the pipe and 1 GiB directly: {:?}, cpu {:?}; directly: {log}",
                start.elapsed(),
                exit.cpu_usec
            );
            fs::remove_dir_all(host.sandbox(&id)).unwrap();
        }
        host.finish().await;
    });
}
