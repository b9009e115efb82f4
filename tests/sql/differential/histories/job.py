"""The actions of a history, and the check after each step.

An action is the name of a public method of `Job` and its arguments, so a history can be stored and replayed.
"""

import json
import re
import time
from collections import Counter
from contextlib import closing
from typing import Any

from .cluster import POLL_SECONDS, Cluster, Failure, Refusal
from .postgres import Session

NAME = "history"
EPOCH_MS = 50
# The time for which `kill` waits for the next attempt's workers. A lock can keep them from starting.
NEXT_ATTEMPT_SECONDS = 2


class Job:
    def __init__(self, cluster: Cluster, database: Session) -> None:
        self._cluster = cluster
        self._database = database
        self._wait = f"--wait={int(cluster.timeout)}"
        self._workers = 1
        self._savepoint = 0
        self._savepoint_tables: list[str] = []
        # For the query of each target, the query that must have the same rows.
        self._expected: dict[str, str] = {}
        self._captured: list[str] = []
        # The tables whose source has a reason to stop.
        self._may_stop: set[str] = set()
        # The tables and attempts whose remedy has been run. Their reports may still be current.
        self._remedied: set[tuple[str, int]] = set()
        self._restarts_max = 0
        self._settled_workers: set[int] = set()
        self.counts: Counter[str] = Counter()

    def sql(self, text: str) -> None:
        self._database.query(text)

    def disturb(self, table: str, text: str) -> None:
        """Runs statements after which the source of the table may stop until a reload."""
        self._may_stop.add(table)
        self._database.query(text)

    def run(self, script: str, expected: dict[str, str], captured: list[str], workers: int) -> None:
        self._workers = workers
        self._cluster.run("stream", "run", self._specification(script), "--detach")
        self._expected, self._captured = expected, captured

    def update(self, script: str, expected: dict[str, str], captured: list[str]) -> None:
        self._cluster.run("stream", "update", self._specification(script))
        self._expected, self._captured = expected, captured

    def update_idle(self, script: str, expected: dict[str, str], captured: list[str]) -> None:
        """While nothing else changes, `plan` must predict a refusal, and `--wait` must wait for the right rows."""
        path = self._specification(script)
        predicted = self._cluster.json("stream", "plan", path)["update"]["refusal"]
        try:
            self._cluster.run("stream", "update", path, self._wait)
        except Refusal as refusal:
            if not predicted:
                raise Failure(f"`plan` did not predict the refusal: {refusal}") from refusal
            raise
        if predicted:
            raise Failure(f"an update was accepted, but `plan` has reported: {predicted}")
        adds_table = not set(captured) <= set(self._captured)
        self._expected, self._captured = expected, captured
        # The first load of a table that feeds only new sinks is no part of the migration.
        if not adds_table:
            self._compare()

    def reload(self, table: str) -> None:
        self._cluster.run("stream", "reload", NAME, table)

    def rescale(self, workers: int) -> None:
        self._cluster.run("stream", "rescale", NAME, str(workers))
        self._workers = workers

    def savepoint(self) -> None:
        self._savepoint = self._cluster.json("stream", "savepoint", NAME)["epoch"]
        self._savepoint_tables = self._captured

    def roll_back(self, age: int) -> None:
        """Restarts from one of the savepoints that the job still has. The age 0 is the newest."""
        epochs = [savepoint["epoch"] for savepoint in self._status()["savepoints"]]
        if epochs:
            self._cluster.run("stream", "restart", NAME, f"--savepoint={sorted(epochs)[-1 - age % len(epochs)]}")

    def force_roll_back(self) -> None:
        """Restarts from the savepoint of the last `savepoint`, although it is behind the slots."""
        self._cluster.run("stream", "restart", NAME, f"--savepoint={self._savepoint}", "--allow-state-loss")
        # The restored state does not own the slots of tables that were added later.
        self._may_stop |= set(self._captured) - set(self._savepoint_tables)

    def drop_unused_slots(self) -> None:
        used = ", ".join(f"'{table}'" for table in self._captured)
        slots = f"pg_replication_slots WHERE NOT active AND slot_name NOT IN ({used})"
        self._database.query(f"SELECT pg_drop_replication_slot(slot_name) FROM {slots}")

    def restart(self) -> None:
        self._cluster.run("stream", "restart", NAME)

    def kill_scheduler(self) -> None:
        self._cluster.restart_scheduler()
        # The next scheduler does not know why the workers of a replaced attempt have exited.
        self._restarts_max += 1

    def kill_worker(self, position: int) -> None:
        self._cluster.kill_worker(position)
        self._restarts_max += 1

    def await_attempt(self, delay: float) -> None:
        """Waits for a worker that has started in this step, and then for `delay` seconds."""
        deadline = time.monotonic() + NEXT_ATTEMPT_SECONDS
        while self._cluster.workers() <= self._settled_workers and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        time.sleep(delay)

    def lock(self, tables: list[str], mode: str) -> None:
        """Blocks loads or sinks until `unlock`, so that a kill hits the middle of a migration."""
        self._locker = Session(self._database.port)
        self._locker.query(f"BEGIN; LOCK {', '.join(tables)} IN {mode} MODE")

    def unlock(self) -> None:
        with closing(self._locker):
            self._locker.query("COMMIT")

    def check(self, is_quiet: bool) -> None:
        """Waits until the newest script has processed all writes, and its targets have the expected rows.

        A source confirms its position at once only after a change. So unless `is_quiet`, each table gets a transaction
        without effect.
        """
        deadline = time.monotonic() + self._cluster.timeout
        # The attempt that runs the newest script, a WAL position from its time, and an epoch after its confirmation.
        attempt, position, epoch = None, "", None
        while True:
            status = self._status()
            problem = self._unsettled(status)
            if not problem and attempt != status["attempt"]["number"]:
                attempt, position, epoch = status["attempt"]["number"], self._mark(is_quiet), None
            problem = problem or self._unconfirmed(position)
            if not problem and epoch is None:
                epoch = self._status()["committed"]
            # Sinks publish an epoch after its commit.
            problem = problem or ("no epoch is committed" if status["committed"] <= epoch else self._difference())
            if not problem:
                break
            if time.monotonic() > deadline:
                raise Failure(f"{problem}\n{self._cluster.run('stream', 'show', NAME)}")
            time.sleep(POLL_SECONDS)
        if status["restarts"] > self._restarts_max:
            raise Failure(f"the job has restarted by itself: {status['last_failure']}")
        self._restarts_max = status["restarts"]
        self._settled_workers = self._cluster.workers()

    def stop(self) -> None:
        """Compares the targets once more, when nothing can write to them."""
        self._cluster.run("stream", "stop", NAME, self._wait)
        self._compare()

    def _compare(self) -> None:
        if difference := self._difference():
            raise Failure(difference)

    def _specification(self, script: str) -> str:
        path = self._cluster.directory / "job.json"
        script = script.replace("${port}", str(self._database.port))
        # A busy machine must not look like a failure.
        options = {"workers": self._workers, "epoch_ms": EPOCH_MS, "cpus": 1, "silence_ms": 60_000}
        path.write_text(json.dumps({"name": NAME, "sql": script} | options))
        return str(path)

    def _status(self) -> Any:
        return self._cluster.json("stream", "show", NAME)

    def _unsettled(self, status: Any) -> str:
        """Returns why the job does not run its newest script, if it does not. Runs the remedy that a source prints."""
        if status["outcome"]:
            raise Failure(f"the job has ended: {status['outcome']}")
        attempt, report = status["attempt"], status["report"]
        if status["phase"] != "running" or status["ends"] or not report or report["attempt"] != attempt["number"]:
            return "the job does not run"
        if (attempt["program_version"], len(attempt["workers"])) != (status["program_version"], self._workers):
            return "the change has not taken effect"
        for trouble in report["troubles"]:
            self._follow_remedy(trouble["place"], trouble["text"], attempt["number"])
            return f"{trouble['place']}: {trouble['text']}"
        return "the migration has not finished" if status.get("migration") else ""

    def _follow_remedy(self, table: str, text: str, attempt: int) -> None:
        drop = re.search(r"SELECT pg_drop_replication_slot[(]'[a-z]+'[)]", text)
        if not drop and "stream reload" not in text or (table, attempt) in self._remedied:
            return
        if table not in self._may_stop:
            raise Failure(f"the source {table} has stopped without a cause: {text}")
        if drop:
            self.sql(drop[0])
        else:
            self.reload(table)
        self._may_stop.remove(table)
        self._remedied.add((table, attempt))
        self.counts["remedies"] += 1

    def _mark(self, is_quiet: bool) -> str:
        """Returns a WAL position after all writes so far."""
        position = self._database.query("SELECT pg_logical_emit_message(true, 'history', '')")[0][0]
        for table in [] if is_quiet else self._captured:
            self._database.query(f"INSERT INTO {table} (id) VALUES (-7); DELETE FROM {table} WHERE id = -7")
        return str(position)

    def _unconfirmed(self, position: str) -> str:
        slots = self._database.query(
            f"SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{position}'"
        )
        behind = [table for table in self._captured if (table,) not in slots]
        return f"the sources {behind} have not confirmed {position}" if behind else ""

    def _difference(self) -> str:
        lines = []
        for target, query in self._expected.items():
            found, expected = Counter(self._database.query(target)), Counter(self._database.query(query))
            if found != expected:
                lines += [f"wrong rows in `{target}`", f"  query: {query}"]
                lines += [f"  surplus: {list(found - expected)}", f"  missing: {list(expected - found)}"]
        return "\n".join(lines)
