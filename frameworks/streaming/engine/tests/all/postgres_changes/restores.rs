//! Databases that are restored or replaced, and failovers to a standby.

use proffer_test_postgres::Postgres;

use super::harness::{Job, SELECT, follow, wait, wait_for_sql, wait_until_confirmed};

/// Writes WAL that no publication includes.
fn write_elsewhere(postgres: &Postgres, rows: usize) {
    postgres.run(&format!(
        "CREATE TABLE IF NOT EXISTS other (n int); INSERT INTO other SELECT generate_series(1, {rows})"
    ));
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_restored_copy_of_the_files_stops_the_source_until_a_reload() {
    let Some(mut postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    let insert = |id: i32| format!("INSERT INTO t SELECT max(id) + {id}, 'x' FROM t");
    for (lost, new, is_passed, expected) in [
        (Some(100), None, false, "WAL ends before that position"),
        (Some(200), None, true, "lacks transaction"),
        (Some(300), Some(400), true, "lacks transaction"),
        (None, Some(500), true, "where the job has read none"),
    ] {
        wait_until_confirmed(&postgres);
        let backup = postgres.back_up();
        write_elsewhere(&postgres, 5_000);
        lost.map(|id| postgres.run(&insert(id)));
        wait_until_confirmed(&postgres);
        job.wait_until_equal(&postgres, SELECT);
        job.kill();
        let rows = job.rows();
        postgres.restore(&backup);
        new.map(|id| postgres.run(&insert(id)));
        write_elsewhere(&postgres, if is_passed { 20_000 } else { 0 });
        job.restart(1);
        job.wait_until_stopped(expected);
        write_elsewhere(&postgres, 20_000);
        job.restart(1);
        job.wait_until_stopped(expected);
        assert_eq!(job.rows(), rows);
        job.check_reload(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_restore_to_before_a_reload_leaves_no_wrong_row() {
    let Some(mut postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    job.kill();
    let backup = postgres.back_up();
    postgres.run("UPDATE t SET id = 2");
    job.reload();
    job.wait_until_equal(&postgres, SELECT);
    job.kill();
    postgres.restore(&backup);
    write_elsewhere(&postgres, 20_000);
    job.restart(1);
    job.wait_until_equal(&postgres, SELECT);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn another_cluster_stops_the_source_until_a_reload() {
    let (Some(mut postgres), Some(new)) = (Postgres::start(), Postgres::start()) else {
        return;
    };
    let mut job = follow(&postgres);
    new.run("CREATE TABLE t (id int PRIMARY KEY, name varchar(9), n int); INSERT INTO t VALUES (2, 'b')");
    postgres.replace_by(new);
    job.wait_until_stopped("the server is another cluster");
    job.check_reload(&postgres);
}

/// Starts PostgreSQL 17, a job, and a standby that has synchronized the job's slot.
fn with_standby() -> Option<(Postgres, Postgres, Job)> {
    let primary = Postgres::builder().start_version_17()?;
    let standby = primary.standby();
    let job = follow(&primary);
    wait_for_sql(
        &primary,
        "SELECT failover FROM pg_replication_slots WHERE slot_name = 't'",
    );
    standby.run("ALTER SYSTEM SET sync_replication_slots = on");
    standby.run("SELECT pg_reload_conf()");
    wait(|| {
        // The standby keeps the slot once it has advanced to the standby's oldest WAL and catalog rows.
        primary.run("SELECT pg_current_xact_id(), pg_log_standby_snapshot()");
        let slot = standby.run("SELECT synced AND NOT temporary FROM pg_replication_slots");
        (slot != "t\n").then(|| format!("the slot is not synchronized: {slot}"))
    });
    Some((primary, standby, job))
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_failover_to_a_synchronized_standby_needs_no_reload() {
    let Some((mut postgres, standby, job)) = with_standby() else {
        return;
    };
    postgres.run("ALTER SYSTEM SET synchronized_standby_slots = 'standby'");
    postgres.run("SELECT pg_reload_conf()");
    postgres.run("INSERT INTO t VALUES (2, 'b')");
    job.wait_until_equal(&postgres, SELECT);
    postgres.run("INSERT INTO t VALUES (3, 'c')");
    wait_for_sql(&standby, "SELECT count(*) = 3 FROM t");
    postgres.replace_by(standby);
    job.wait_for_trouble("the server is a standby");
    postgres.run("SELECT pg_promote()");
    postgres.run("DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (4, 'd')");
    job.wait_until_equal(&postgres, SELECT);
    assert_eq!(job.handle.permanent_problem(), None);
    assert_eq!(job.changes().len(), 5);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_failover_to_a_lagging_standby_stops_the_source_until_a_reload() {
    let Some((mut postgres, mut standby, mut job)) = with_standby() else {
        return;
    };
    standby.kill();
    postgres.run("INSERT INTO t VALUES (2, 'lost')");
    job.wait_until_equal(&postgres, SELECT);
    job.kill();
    postgres.replace_by(standby);
    postgres.run("SELECT pg_promote()");
    postgres.run("INSERT INTO t VALUES (3, 'c')");
    write_elsewhere(&postgres, 20_000);
    job.restart(1);
    job.wait_until_stopped("the server left timeline 1 at");
    job.check_reload(&postgres);
}
