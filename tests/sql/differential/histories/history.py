"""The random steps of one seed."""

import copy
import random
from collections.abc import Callable
from typing import Any, Protocol

from .cluster import Failure
from .script import NUMBERS, TABLES, Editor, Script

IDS = 24
WORKERS_MAX = 3
FIRST_SCRIPTS_MAX = 10
COLORS = ["'red'", "'green'", "'blue'", "''", "NULL"]
COLUMNS = "id int PRIMARY KEY, g int, x int, y int, s varchar(8)"


class Act(Protocol):
    """Performs an action of `Job`. Returns false if it was refused."""

    def __call__(self, action: str, *arguments: Any) -> bool: ...


class History:
    def __init__(self, seed: int, act: Act) -> None:
        self.rng = random.Random(seed)
        self.act = act
        self.editor = Editor(self.rng)
        # Only a table of a publication FOR ALL TABLES can become unlogged.
        self.script = Script({table: list(NUMBERS) for table in TABLES}, self.rng.choice([None, "everything"]))
        # The script before the last update.
        self.previous = self.script
        self.weights: dict[Callable[[], None], int] = {
            self.write: 16,
            self.update: 22,
            self.update_idle: 8,
            self.update_twice: 6,
            self.undo_update: 3,
            self.kill_in_change: 9,
            self.truncate: 4,
            self.alter: 10,
            self.reload: 4,
            self.savepoint: 2,
            self.roll_back: 2,
            self.restore: 3,
            self.restart: 1,
            self.rescale: 4,
            self.kill: 6,
        }

    def start(self) -> None:
        if self.script.publication:
            self.act("sql", f"CREATE PUBLICATION {self.script.publication} FOR ALL TABLES")
        for table in TABLES:
            self.act("sql", f"CREATE TABLE {table} ({COLUMNS}); {self._insert(table, IDS)}")
        empty = self.script
        # The planner cannot prove the key of every query.
        for _ in range(FIRST_SCRIPTS_MAX):
            self.script = self.previous = copy.deepcopy(empty)
            self.editor.add_sink(self.script)
            for _ in range(4):
                self.editor.edit(self.script)
            for sink in self.script.sinks.values():
                self.act("sql", sink.definition())
            if self.act("run", *_described(self.script), self.rng.randint(1, WORKERS_MAX)):
                break
        else:
            raise Failure("every first script was refused")
        self.act("check", False)

    def step(self) -> None:
        """Writes can precede and follow the step's main action, so that they are in flight while it takes effect."""
        (main,) = self.rng.choices(list(self.weights), list(self.weights.values()))
        self._sometimes(0.3, self.write)
        main()
        self._sometimes(0.5, self.write)
        self.act("check", self.rng.random() < 0.1)
        self._sometimes(0.2, lambda: self.act("drop_unused_slots"))

    def write(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self.act("sql", "; ".join(self._write(self.rng.choice(TABLES)) for _ in range(self.rng.randint(1, 3))))

    def update(self) -> None:
        self._submit(self._edited())

    def update_idle(self) -> None:
        self.act("check", False)
        self._submit(self._edited(), "update_idle")

    def update_twice(self) -> None:
        """The second update does not wait for the first, and may undo it."""
        before = self.script
        self.update()
        self._sometimes(0.5, self._await_attempt)
        self._sometimes(0.5, self.write)
        # Whether the job has stopped writing a removed target is unknown, so that cannot be emptied.
        if _targets(before) <= _targets(self.script) and self.rng.random() < 0.4:
            self._submit(before)
        else:
            self.rng.choice([self.update, self.update, self.reload, self.rescale])()

    def undo_update(self) -> None:
        script = copy.deepcopy(self.previous)
        script.numbers = self.script.numbers
        script.repair()
        self._submit(script)

    def kill_in_change(self) -> None:
        """A lock on the tables holds up their loads, and one on the targets holds up the sinks."""
        locks = [(self.script.captured(), "ACCESS EXCLUSIVE"), (sorted(_targets(self.script))[:1], "EXCLUSIVE"), None]
        lock = self.rng.choice(locks)
        self.write()
        if lock:
            self.act("lock", *lock)
        self.rng.choice([self.update, self.update, self.reload, self.rescale])()
        self._sometimes(0.8, self._await_attempt)
        self.kill()
        if lock:
            self.act("unlock")

    def truncate(self) -> None:
        tables = self.rng.sample(TABLES, self.rng.choice([1, 1, 2]))
        statements = [self._write(tables[0]), f"TRUNCATE {', '.join(tables)}"]
        statements += [self._insert(table, IDS // 2) for table in tables if self.rng.random() < 0.8]
        for text in ["; ".join(statements)] if self.rng.random() < 0.5 else statements:
            self.act("sql", text)

    def alter(self) -> None:
        table, column = self.rng.choice(self.script.captured()), self.rng.choice(["x", "y"])
        alter = f"ALTER TABLE {table}"
        harmless = [f"{alter} ALTER {column} TYPE bigint", f"{alter} ALTER s TYPE text", f"VACUUM FULL {table}"]
        harmless += [f"{alter} REPLICA IDENTITY {self.rng.choice(['FULL', 'DEFAULT'])}"]
        rewritten = self.rng.choice(self.script.numbers[table])
        disturbing = [[f"{alter} ALTER {rewritten} TYPE int USING ({rewritten} + 1) % 10"]]
        if self.script.publication:
            disturbing += [[f"{alter} SET UNLOGGED", self._insert(table, 4), f"{alter} SET LOGGED"]]
            copied = f"CREATE TABLE copy (LIKE {table} INCLUDING ALL); INSERT INTO copy SELECT * FROM {table} WHERE id % 4 > 0"
            disturbing += [[f"{copied}; DROP TABLE {table}; ALTER TABLE copy RENAME TO {table}"]]
        # A slot cannot be dropped while it is in use, and the source reconnects.
        slot = f"FROM pg_replication_slots WHERE slot_name = '{table}'"
        drop = (
            f"PERFORM pg_terminate_backend(active_pid, 5000) {slot}; PERFORM pg_drop_replication_slot(slot_name) {slot}"
        )
        disturbing += [[f"DO $$ BEGIN {drop}; EXCEPTION WHEN object_in_use THEN END $$"]]
        kind = self.rng.randrange(3)
        if kind == 0:
            self.act("sql", self.rng.choice(harmless))
        elif kind == 1:
            for text in self.rng.choice(disturbing):
                self.act("disturb", table, text)
        elif "z" in self.script.numbers[table]:
            self._drop_column(table)
        else:
            self.act("sql", f"{alter} ADD z int{self.rng.choice(['', ' DEFAULT 5'])}")
            self.script = copy.deepcopy(self.script)
            # The column is declared only by a later update.
            self.script.spare[table] = [name for name in self.script.spare.get(table, []) if name != "z"]
            self.script.numbers[table].append("z")

    def reload(self) -> None:
        self.act("reload", self.rng.choice(self.script.captured()))

    def savepoint(self) -> None:
        self.act("savepoint")

    def roll_back(self) -> None:
        self._sometimes(0.4, self.savepoint)
        self._sometimes(0.5, self.write)
        self.act("roll_back", self.rng.choice([0, 0, 1, 2]))

    def restore(self) -> None:
        """A forced rollback. It must converge if the targets are restored too, even across an update."""
        self.act("check", False)
        self.savepoint()
        saved = sorted(_targets(self.script))
        self.act("sql", "; ".join(f"CREATE TEMPORARY TABLE saved_{target} AS TABLE {target}" for target in saved))
        self.write()
        self._sometimes(0.5, self.update)
        self.act("check", False)
        self.act("stop")
        statements = [f"DELETE FROM {target}" for target in sorted(_targets(self.script) | set(saved))]
        statements += [f"INSERT INTO {target} TABLE saved_{target}; DROP TABLE saved_{target}" for target in saved]
        self.act("sql", "; ".join(statements))
        self.act("force_roll_back")

    def restart(self) -> None:
        self.act("restart")

    def rescale(self) -> None:
        self.act("rescale", self.rng.randint(1, WORKERS_MAX))

    def kill(self) -> None:
        victims = self.rng.choice(["worker", "worker", "worker", "scheduler", "worker and scheduler", "connections"])
        if "worker" in victims:
            self.act("kill_worker", self.rng.randrange(WORKERS_MAX))
        if "scheduler" in victims:
            self.act("kill_scheduler")
        if "connections" in victims:
            job = "backend_type IN ('client backend', 'walsender') AND application_name <> 'history'"
            self.act("sql", f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {job}")

    def _drop_column(self, table: str) -> None:
        """The script stops reading the column, before or after it is dropped."""
        script, drop = copy.deepcopy(self.script), f"ALTER TABLE {table} DROP z"
        script.numbers[table].remove("z")
        script.repair()
        if script.text() == self.script.text():
            self.script = script
            self.act("sql", drop)
        elif self.rng.random() < 0.5 or not all(sink.key for sink in script.sinks.values()):
            if self._submit(script):
                self.act("check", False)
                self.act("sql", drop)
        else:
            self.act("disturb", table, f"{drop}; {self._insert(table, 1, NUMBERS)}")
            if not self._submit(script):
                raise Failure("an update that removes a dropped column was refused")

    def _edited(self) -> Script:
        script = copy.deepcopy(self.script)
        for _ in range(self.rng.choice([1, 1, 1, 2, 3])):
            self.editor.edit(script)
        return script

    def _submit(self, script: Script, action: str = "update") -> bool:
        for sink in script.sinks.values():
            if sink.target not in _targets(self.script):
                self.act("sql", sink.definition())
        is_accepted = self.act(action, *_described(script))
        if is_accepted:
            self.previous, self.script = self.script, script
        return is_accepted

    def _await_attempt(self) -> None:
        self.act("await_attempt", self.rng.choice([0, 0.02, 0.05, 0.1, 0.2, 0.3]))

    def _sometimes(self, probability: float, action: Callable[[], object]) -> None:
        if self.rng.random() < probability:
            action()

    def _write(self, table: str) -> str:
        column, key = self.rng.choice([*self.script.numbers[table], "s"]), self.rng.randrange(IDS)
        rows = self.rng.choice([f"id = {key}", f"id = {key}", f"id % 8 = {key % 8}"])
        free = self.rng.randrange(IDS)
        return self.rng.choice(
            [
                self._insert(table, self.rng.randint(1, 6)),
                self._insert(table, 1),
                f"UPDATE {table} SET {column} = {self._value(column)} WHERE {rows}",
                f"UPDATE {table} SET y = 9 - y WHERE {rows}",
                f"UPDATE {table} SET id = {free} WHERE id = {key} AND {free} NOT IN (SELECT id FROM {table})",
                f"DELETE FROM {table} WHERE {rows}",
            ]
        )

    def _insert(self, table: str, count: int, numbers: list[str] | None = None) -> str:
        columns = [*(numbers or self.script.numbers[table]), "s"]
        keys = self.rng.sample(range(IDS), count)
        rows = ", ".join(f"({key}, {', '.join(self._value(column) for column in columns)})" for key in keys)
        replaced = ", ".join(f"{column} = excluded.{column}" for column in columns)
        return f"INSERT INTO {table} (id, {', '.join(columns)}) VALUES {rows} ON CONFLICT (id) DO UPDATE SET {replaced}"

    def _value(self, column: str) -> str:
        if column == "s":
            return self.rng.choice(COLORS)
        return "NULL" if self.rng.random() < 0.1 else str(self.rng.randrange(6 if column == "g" else 10))


def _targets(script: Script) -> set[str]:
    return {sink.target for sink in script.sinks.values()}


def _described(script: Script) -> tuple[str, dict[str, str], list[str]]:
    return script.text(), script.expected(), script.captured()
