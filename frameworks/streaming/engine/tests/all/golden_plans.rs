//! The plans of each planner version. Stored jobs depend on them, so a recorded plan must never change.

use proffer_stream_engine::sql::{self, PlanVersion};

use crate::sql::transcript;

const TABLES: &str = "
CREATE SOURCE s (k BIGINT, n BIGINT, x VARCHAR, d DECIMAL(38, 10), ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/s.json');
CREATE SOURCE b (k BIGINT, m BIGINT) WITH (connector = 'files', path = '/b.json', bounded = 'true');
CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/t.json');
CREATE TABLE u (k BIGINT PRIMARY KEY, w BIGINT) WITH (connector = 'files', path = '/u.json', bounded = 'true');
CREATE SINK o WITH (connector = 'print');
";

/// The behaviours that the text of a small plan does not show.
const INVISIBLE: [&str; 5] = [
    "LIST_LIMITS",
    "CONNECTOR_DEFAULTS",
    "KAFKA_KEYS",
    "SNAPSHOT_CHAINS",
    "CURRENT_FUNCTIONS",
];

#[test]
fn each_version_keeps_its_plans() {
    transcript("sql_versions.txt", |script| {
        let script = format!("{TABLES}{script}");
        let mut plans = vec![("stored jobs of version 1".to_owned(), sql::plan_accepted(&script))];
        for version in (1..).map_while(PlanVersion::from_number) {
            plans.push((
                format!("version {}", version.number()),
                sql::plan(&sql::pin(&script, version)),
            ));
        }
        let mut texts = Vec::from_iter(
            plans
                .into_iter()
                .map(|(name, plan)| (name, plan.map_or("rejected\n".to_owned(), |plan| plan.explain()))),
        );
        texts.dedup_by(|later, earlier| later.1 == earlier.1);
        assert!(texts.len() > 1, "all versions have the same plan: {script}");
        texts
            .iter()
            .map(|(name, text)| format!("# since {name}\n{text}"))
            .collect()
    });
}

#[test]
fn each_behaviour_has_a_golden_plan() {
    let lines = include_str!("../../src/expr/compat.rs").lines();
    let names = Vec::from_iter(lines.filter_map(|line| line.split_once(": Behaviour =")?.0.rsplit(' ').next()));
    assert!(names.len() > INVISIBLE.len());
    for name in names {
        let is_recorded = include_str!("sql_versions.txt").contains(&format!("-- {name}\n"));
        assert!(
            is_recorded || INVISIBLE.contains(&name),
            "add {name} to sql_versions.txt"
        );
    }
}
