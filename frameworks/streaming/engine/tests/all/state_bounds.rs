//! The size of every operator's state, and of its snapshots. `state_bounds/cases.sql` has the table of queries.
//!
//! Set `STATE_CASE` to a part of a name to run only some cases.

#![allow(
    clippy::print_stdout,
    reason = "the output names the case, and carries a child's measurement"
)]

mod cases;
mod driver;
mod edge_cases;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proffer_stream_engine::batch::BEGINNING;

use self::cases::Case;
use self::driver::{Driver, Epoch, Rows};

/// An epoch spans one second of event time and of processing time.
const ROWS_PER_EPOCH: i64 = 20;
const STEP_MS: i64 = 1_000 / ROWS_PER_EPOCH;
/// Sizes are compared by their peak in a period, which is longer than a cycle of compactions.
const EPOCHS_PER_PERIOD: i64 = 12;
const PERIODS: i64 = 4;

const SIZES: [&str; 4] = ["entries", "state_bytes", "bytes of the base", "bytes of the chain"];
type Sizes = [usize; SIZES.len()];

/// Runs all cases, and reports all problems that `check` finds.
fn check_all(check: impl Fn(&Case, &mut Vec<String>)) {
    let mut report = Vec::new();
    for case in cases::all() {
        // Names the case if it panics.
        println!("{}", case.name);
        let mut problems = Vec::new();
        check(&case, &mut problems);
        report.extend(problems.iter().map(|problem| format!("{}: {problem}", case.name)));
    }
    assert!(report.is_empty(), "\n{}", report.join("\n"));
}

/// Runs an epoch with new keys. Tables lose their rows after two epochs, and bounded sources end after the first.
fn run_with_new_keys(driver: &mut Driver<'_>, epoch: i64) {
    let ids = |epoch: i64| epoch * ROWS_PER_EPOCH..(epoch + 1) * ROWS_PER_EPOCH;
    let inserted = Rows::new(ids(epoch), STEP_MS);
    let deleted = Rows {
        offset_ms: 2_000,
        are_deletions: true,
        ..Rows::new(ids(epoch - 2), STEP_MS)
    };
    driver.run(&Epoch {
        rows: &|source| match source {
            "t" | "versions" => Some(vec![inserted.clone(), deleted.clone()]),
            "fixed" | "fixed_table" if epoch > 0 => None,
            _ => Some(vec![inserted.clone()]),
        },
        watermark: epoch * 1_000 + 499,
        seconds: epoch,
        is_base: epoch % 6 == 3,
    });
}

/// Runs a period, and returns the peak sizes of each step.
fn run_period(driver: &mut Driver<'_>, period: i64) -> BTreeMap<String, Sizes> {
    let mut peaks = BTreeMap::<String, Sizes>::new();
    for epoch in period * EPOCHS_PER_PERIOD..(period + 1) * EPOCHS_PER_PERIOD {
        run_with_new_keys(driver, epoch);
        for step in &driver.steps {
            let Some(operator) = &step.operator else { continue };
            let (base, chain) = (
                step.chain.first().map_or(0, Vec::len),
                step.chain.iter().map(Vec::len).sum(),
            );
            let sizes = [operator.state_entries(), operator.state_bytes(), base, chain];
            for (peak, size) in peaks.entry(step.name.clone()).or_default().iter_mut().zip(sizes) {
                *peak = size.max(*peak);
            }
        }
    }
    peaks
}

/// Distinguishes a leak from a hash table that has doubled once, by a run that is three times as long.
fn memory_triples(case: &Case, step: &str) -> bool {
    let mut driver = Driver::new(case);
    let bytes: Vec<usize> = (0..3 * PERIODS)
        .map(|period| run_period(&mut driver, period)[step][1])
        .collect();
    bytes[bytes.len() - 1] * 10 > bytes[PERIODS as usize - 1] * 22
}

#[test]
#[ignore = "run by .ci/run engine"]
fn state_levels_off_under_new_keys_unless_explain_marks_it_as_unbounded() {
    check_all(|case, problems| {
        let results = [false, true].map(|restarts| {
            let (mut driver, mut periods) = (Driver::new(case), Vec::new());
            for period in 0..PERIODS {
                if restarts {
                    driver = driver.restarted();
                }
                periods.push(run_period(&mut driver, period));
            }
            // Twice as many keys have arrived by the last period as by the second.
            let (early, late) = (&periods[1], &periods[PERIODS as usize - 1]);
            let mut growing = BTreeSet::new();
            for (step, early) in early {
                let late = late[step];
                let has_grown = |size: usize| late[size] * 2 > early[size] * 3;
                let describe = |size: usize| {
                    format!(
                        "{step} (restarts: {restarts}): {} from {} to {}",
                        SIZES[size], early[size], late[size]
                    )
                };
                if has_grown(0) {
                    growing.insert(step.trim_end_matches(".merged").to_owned());
                    problems.extend((late[1] * 4 < early[1] * 5).then(|| format!("{} only", describe(1))));
                    problems.extend(case.is_bounded.then(|| describe(0)));
                } else {
                    let is_leak = |size: &usize| has_grown(*size) && (*size != 1 || memory_triples(case, step));
                    problems.extend((1..SIZES.len()).filter(is_leak).map(describe));
                }
            }
            if !case.is_bounded && growing.is_empty() {
                problems.push("no step grows".to_owned());
            }
            if let Some(marked) = case.marked.as_ref().filter(|marked| **marked != growing) {
                problems.push(format!("EXPLAIN marks {marked:?}, but {growing:?} grow"));
            }
            driver.finish(PERIODS * EPOCHS_PER_PERIOD)
        });
        if results[0] != results[1] {
            problems.push("restarts change the result".to_owned());
        }
    });
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_delta_after_one_row_is_small_and_restores_the_same_state() {
    const ROWS: i64 = 300;
    const DELTA_BYTES_MAX: usize = 1_000;
    check_all(|case, problems| {
        for (input, hot_key, step_ms, has_watermark) in [
            ("many keys", None, STEP_MS, false),
            ("one key", Some(0), STEP_MS, false),
            ("one key at one time", Some(0), 0, false),
            ("one key behind the watermark", Some(0), STEP_MS, true),
        ] {
            // A snapshot stores the state of a key of a Rust job as a whole.
            if hot_key.is_some() && case.marked.is_none() {
                continue;
            }
            let mut driver = Driver::new(case);
            for ids in [0..ROWS, ROWS..ROWS + 1] {
                let rows = |ids| Rows {
                    hot_key,
                    ..Rows::new(ids, step_ms)
                };
                driver.run(&Epoch {
                    // One side of a join is small, so that a hot key has few pairs.
                    rows: &|source| match source {
                        "b" => Some(Vec::from_iter((ids.start == 0).then(|| rows(0..2)))),
                        _ => Some(vec![rows(ids.clone())]),
                    },
                    watermark: if has_watermark {
                        (ids.end - 1) * step_ms
                    } else {
                        BEGINNING
                    },
                    seconds: 0,
                    is_base: false,
                });
            }
            for step in &driver.steps {
                let bytes = step.chain.last().map_or(0, Vec::len);
                if bytes > DELTA_BYTES_MAX {
                    problems.push(format!("{input}: {} wrote {bytes} bytes", step.name));
                }
            }
            if driver.restarted().finish(0) != driver.finish(0) {
                problems.push(format!("{input}: a restart changes the result"));
            }
        }
    });
}

fn source_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] })
        .collect()
}

#[test]
fn every_operator_with_state_has_a_case() {
    // A combiner is empty after each epoch, and a sink stores only its open transactions.
    // `PartitionOrder` needs Kafka, and has its own test of expiry.
    let mut covered: BTreeSet<String> = ["Combine", "PartitionOrder", "SinkOperator"].map(str::to_owned).into();
    let type_name = |text: &str| text.chars().take_while(char::is_ascii_alphanumeric).collect::<String>();
    for case in cases::all() {
        let mut driver = Driver::new(&case);
        let names = |driver: &Driver<'_>| -> Vec<String> {
            driver
                .steps
                .iter()
                .flat_map(|step| &step.operator)
                .map(|operator| type_name(&format!("{operator:?}")))
                .collect()
        };
        let names = names(&driver);
        run_with_new_keys(&mut driver, 0);
        let operators = driver.steps.iter().flat_map(|step| &step.operator);
        // A consolidator is empty after each epoch, too.
        let counted = operators
            .zip(names)
            .filter(|(operator, _)| operator.state_entries() > 0 || !operator.is_stateful());
        covered.extend(counted.map(|(_, name)| name));
    }
    let mut missing = Vec::new();
    for path in source_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        let text = fs::read_to_string(path).unwrap_or_default();
        for implementation in text.split(" Operator for ").skip(1) {
            let methods = implementation.split("\n}\n").next().unwrap();
            let has_state = methods.contains("fn is_stateful") || methods.contains("fn state_bytes");
            missing.extend((has_state && !covered.contains(&type_name(methods))).then(|| type_name(methods)));
        }
    }
    assert!(
        missing.is_empty(),
        "{missing:?} need `state_entries` and a case in cases.sql"
    );
}

fn resident_bytes() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
}

/// Returns the growth of `state_bytes` and of resident memory while neither time nor deletes remove state.
fn memory_growth(case: &Case) -> [usize; 2] {
    const ROWS: i64 = 500;
    let mut driver = Driver::new(case);
    let mut sizes = Vec::new();
    for epoch in 0..50 {
        driver.run(&Epoch {
            rows: &|_| Some(vec![Rows::new(epoch * ROWS..(epoch + 1) * ROWS, 1)]),
            watermark: BEGINNING,
            seconds: 0,
            is_base: false,
        });
        driver.results.clear();
        driver.steps.iter_mut().for_each(|step| step.chain.truncate(1));
        let operators = driver.steps.iter().flat_map(|step| &step.operator);
        sizes.push([operators.map(|operator| operator.state_bytes()).sum(), resident_bytes()]);
    }
    [0, 1].map(|size| sizes[sizes.len() - 1][size].saturating_sub(sizes[2][size]))
}

#[test]
#[ignore = "run by .ci/run measure"]
fn state_bytes_are_near_the_resident_memory() {
    const SLACK_BYTES: usize = 256 << 10;
    if let Ok(name) = env::var("MEASURED_CASE") {
        let [reported, resident] = memory_growth(cases::all().iter().find(|case| case.name == name).unwrap());
        return println!("\ngrowth {reported} {resident}");
    }
    check_all(|case, problems| {
        // Each case gets a process whose allocator returns large blocks to the kernel.
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["state_bytes_are_near_the_resident_memory", "--ignored", "--nocapture"]);
        child.envs([
            ("MEASURED_CASE", &*case.name),
            ("STATE_CASE", &*case.name),
            ("MALLOC_MMAP_THRESHOLD_", "16384"),
        ]);
        let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
        let growth = output
            .lines()
            .find_map(|line| line.strip_prefix("growth ")?.split_once(' '));
        let [reported, resident] = <[&str; 2]>::from(growth.unwrap()).map(|bytes| bytes.parse::<usize>().unwrap());
        println!("  {reported} bytes reported, {resident} resident");
        if reported.max(resident) > 2 * reported.min(resident) + SLACK_BYTES {
            problems.push(format!("{reported} bytes reported, but {resident} resident"));
        }
    });
}
