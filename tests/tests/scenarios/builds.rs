//! Cargo's plans for the demo, the tests and the released programs. Nothing is compiled here.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::process::Command;

use anyhow::ensure;
use proffer_skip::manual::repository;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The compilations of a Cargo command.
#[derive(Deserialize)]
struct Plan {
    units: Vec<Unit>,
}

#[derive(Deserialize)]
struct Unit {
    pkg_id: String,
    target: Value,
    mode: String,
    profile: Map<String, Value>,
    features: Vec<String>,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    index: usize,
}

impl Plan {
    fn of(arguments: &str) -> anyhow::Result<Self> {
        let output = Command::new(env!("CARGO"))
            .args(arguments.split(' '))
            .args(["--locked", "--offline", "--unit-graph", "-Zunstable-options"])
            .env("RUSTC_BOOTSTRAP", "1")
            .current_dir(repository())
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Returns a hash for each unit, which is the same in two plans if Cargo compiles the unit only once for both.
    fn hashes(&self) -> Vec<u64> {
        let mut known = vec![None; self.units.len()];
        (0..self.units.len())
            .map(|index| self.hash(index, &mut known))
            .collect()
    }

    fn hash(&self, index: usize, known: &mut [Option<u64>]) -> u64 {
        if let Some(hash) = known[index] {
            return hash;
        }
        let unit = &self.units[index];
        let settings: Vec<_> = unit.profile.iter().filter(|(key, _)| *key != "name").collect();
        let dependencies = unit.dependencies.iter();
        let dependencies: BTreeSet<u64> = dependencies.map(|other| self.hash(other.index, known)).collect();

        let mut hasher = DefaultHasher::new();
        (
            &unit.pkg_id,
            &unit.target,
            &unit.mode,
            &unit.features,
            settings,
            dependencies,
        )
            .hash(&mut hasher);
        *known[index].insert(hasher.finish())
    }

    /// Returns the packages whose libraries the other plan cannot reuse.
    fn libraries_unused_by(&self, other: &Self) -> Vec<&str> {
        let reused = other.hashes();
        let units = self.units.iter().zip(self.hashes());
        // Only `tests/features` has a library that no test links.
        units
            .filter(|(unit, hash)| unit.target["kind"][0] == "lib" && !reused.contains(hash))
            .map(|(unit, _)| unit.pkg_id.as_str())
            .filter(|package| !package.contains("proffer-test-features"))
            .collect()
    }

    /// Returns the units with our own code.
    fn own_units(&self) -> impl Iterator<Item = &Unit> {
        let units = self.units.iter();
        units.filter(|unit| unit.pkg_id.starts_with("path+") && unit.target["kind"][0] != "custom-build")
    }
}

#[test]
fn the_tests_reuse_all_libraries_of_the_demo() -> anyhow::Result<()> {
    let demo = Plan::of("build")?;
    let tests = Plan::of("test --workspace")?;
    let built_twice = demo.libraries_unused_by(&tests);
    ensure!(
        built_twice.is_empty(),
        "add the features that tests need to tests/features/Cargo.toml; these are compiled twice: {built_twice:#?}"
    );
    let alone = Plan::of("build --package proffer")?;
    ensure!(
        !alone.libraries_unused_by(&tests).is_empty(),
        "tests/features is needless"
    );

    for unit in tests.own_units() {
        let has_checks = unit.profile["debug_assertions"] == true && unit.profile["overflow_checks"] == true;
        ensure!(has_checks, "{} is tested without its checks", unit.pkg_id);
    }
    Ok(())
}

/// Failpoints and planted bugs exist only with debug assertions.
#[test]
fn nothing_that_is_released_can_be_armed() -> anyhow::Result<()> {
    let programs = "--package proffer --package proffer-master --package proffer-agent";
    for arguments in [
        "build --release".to_owned(),
        format!("build --release {programs}"),
        format!("build --profile dist {programs}"),
    ] {
        let plan = Plan::of(&arguments)?;
        ensure!(plan.own_units().any(|unit| unit.target["name"] == "proffer_faults"));
        for unit in plan.own_units() {
            ensure!(
                unit.profile["debug_assertions"] == false,
                "{arguments}: {}",
                unit.pkg_id
            );
        }
    }
    Ok(())
}
