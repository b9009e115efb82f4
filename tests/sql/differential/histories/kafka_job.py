"""The actions of a history between Kafka topics, and the model that its sinks must equal after each step.

Each step has its own window of event time. Its check closes that window with one row in every partition, so no row is
ever late. A return to a savepoint must repeat exactly the later rows of the append-only sinks.
"""

import json
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Any

from .cluster import Cluster, Failure, Refusal
from .topics import Row, Topics

NAME = "history"
EPOCH_MS = 400
START_MS = 1_700_000_000_000
WINDOW_MS = 10_000

SCRIPT = """
CREATE SOURCE events (id BIGINT, k INT, v INT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '10' SECOND)
WITH ({kafka}, topic_pattern = '{prefix}in.*', lost = 'skip', look_ms = {look_ms}, buffer_bytes = {buffer_bytes});
CREATE SINK {copies} WITH ({sink}, topic = '{prefix}copies') AS SELECT id FROM events;
CREATE SINK windows WITH ({sink}, topic = '{prefix}windows') AS
SELECT window_start, k, COUNT(*) AS n, SUM(v) AS total
FROM TUMBLE(events, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end, k;
CREATE SINK totals WITH ({sink}, topic = '{prefix}totals', key = 'k') AS
SELECT k, COUNT(*) AS n, SUM(v) AS total FROM events GROUP BY k;
"""
TABLE = """
CREATE TABLE orders (id INT PRIMARY KEY, state VARCHAR, amount DOUBLE)
WITH ({kafka}, topic = '{prefix}orders', key = 'id', format = 'csv', delimiter = ';', decimal = '{decimal}');
CREATE SINK states WITH ({sink}, topic = '{prefix}states', key = 'state') AS
SELECT state, COUNT(*) AS n, SUM(amount) AS total FROM orders GROUP BY state;
"""


@dataclass
class Savepoint:
    epoch: int
    # It has all events before the first of these ids, and none from the second on.
    checked: int
    produced: int
    window_ms: int


class KafkaJob:
    def __init__(self, cluster: Cluster, topics: Topics) -> None:
        self._cluster = cluster
        self._topics = topics
        self._wait = f"--wait={int(cluster.timeout)}"
        self._options: dict[str, Any] = {}
        self._partitions: dict[str, int] = {}
        # The key, value and time of each event, by its id.
        self._events: list[tuple[int, int, int]] = []
        self._checked = 0
        self._orders: dict[int, tuple[str, int]] = {}
        self._window_ms = START_MS
        # How often an append-only sink must have each row, and how many further copies it may have.
        self._required: dict[str, Counter[Row]] = {"copies": Counter(), "windows": Counter()}
        self._tolerated: Counter[Row] = Counter()
        self._savepoints: list[Savepoint] = []
        self._restarts_max = 0
        self._is_changing = False
        self.counts: Counter[str] = Counter()

    def resize(self, topic: str, partitions: int) -> None:
        self._topics.resize(topic, partitions)
        self._partitions[topic] = partitions

    def delete_topic(self, topic: str) -> None:
        self.resize(topic, 0)
        # A replay would lack its records.
        self._savepoints.clear()

    def produce(self, events: list[tuple[str, int, int, int, int]]) -> None:
        """Writes events, each with its topic, partition, key, value and time from the start of the step's window."""
        records: list[tuple[str, int, str, str | None]] = []
        for topic, partition, key, value, offset_ms in events:
            row = {"id": len(self._events), "k": key, "v": value, "ts": self._window_ms + offset_ms}
            records.append((topic, partition, "", json.dumps(row)))
            self._events.append((key, value, row["ts"]))
            self._required["copies"][(row["id"],)] = 1
        self._topics.write(records)

    def set_order(self, order: int, state: str | None, amount: int) -> None:
        self._topics.write([("orders", 0, str(order), state and f"{order};{state};{amount}.250")])
        self._orders.pop(order, None)
        if state:
            self._orders[order] = (state, amount)

    def run(self, options: dict[str, Any]) -> None:
        self._options = options
        self._topics.resize("orders", 1)
        self._change("run", self._specification(), "--detach")

    def set_option(self, option: str, value: Any) -> None:
        """Only an option that changes rows may need consent."""
        self._options = self._options | {option: value}
        change = self._change_with_consent if option == "decimal" else self._change
        change("update", self._specification())

    def rescale(self, workers: int) -> None:
        self._options = self._options | {"workers": workers}
        self._change("rescale", NAME, str(workers))

    def savepoint(self) -> None:
        if self._is_changing:
            self._settle()
        epoch = self._cluster.json("stream", "savepoint", NAME)["epoch"]
        self._savepoints.append(Savepoint(epoch, self._checked, len(self._events), self._window_ms))

    def return_to_savepoint(self, age: int) -> None:
        if not self._savepoints:
            self.counts["return_to_savepoint"] -= 1
            return
        savepoint = self._savepoints[-1 - age % len(self._savepoints)]
        epochs = [stored["epoch"] for stored in self._settle()["savepoints"]]
        if epochs.count(savepoint.epoch) != 1:
            raise Failure(f"the job has the savepoints {epochs}, and {savepoint.epoch} names none or several")
        self._change_with_consent("restart", NAME, f"--savepoint={savepoint.epoch}")

        for event in range(savepoint.checked, len(self._events)):
            is_certain = savepoint.produced <= event < self._checked
            (self._required["copies"] if is_certain else self._tolerated)[(event,)] += 1
        windows = self._required["windows"]
        windows.update([row for row in windows if row[0] >= savepoint.window_ms])

    def end(self, command: str) -> None:
        self._cluster.run("stream", command, NAME, *([self._wait] if command == "stop" else []))

    def restart(self) -> None:
        self._change("restart", NAME)

    def kill_worker(self, position: int) -> None:
        self._cluster.kill_worker(position)
        self._restarts_max += 1
        self._is_changing = True

    def kill_scheduler(self) -> None:
        self._cluster.restart_scheduler()
        self._restarts_max += 1
        self._is_changing = True

    def check(self) -> None:
        """Closes the step's window, and waits for the expected rows."""
        partitions = [(topic, number) for topic, count in self._partitions.items() for number in range(count)]
        self.produce([(topic, number, 0, 1, 2 * WINDOW_MS + 1) for topic, number in partitions])
        if self._options["has_table"]:
            # This row shows that the table was read to its end.
            self.set_order(0, "mark", len(self._events) % 999 + 1)
        closed = [(key, value) for key, value, at in self._events if 0 <= at - self._window_ms < WINDOW_MS]
        self._required["windows"].update((self._window_ms, *row) for row in grouped(closed))
        self._window_ms += WINDOW_MS

        deadline = time.monotonic() + self._cluster.timeout
        while difference := self._difference():
            if time.monotonic() > deadline:
                raise Failure(f"{difference}\n{self._cluster.run('stream', 'show', NAME)}")
        self._checked = len(self._events)

    def stop(self) -> None:
        """A last check finds the duplicates of the last step, and the transactions that it left open."""
        self.check()
        self._settle()
        self._cluster.run("stream", "drain", NAME, self._wait)

    def _settle(self) -> Any:
        """Waits until the job runs as desired, and returns its status. Only some steps do, because it is slow."""

        def settled() -> Any:
            status = self._status()
            return status if status["verdict"]["state"] == "done" else None

        status = self._cluster.wait_for("the job to run as desired", settled)
        if status["restarts"] > self._restarts_max:
            raise Failure(f"the job has restarted by itself: {status['last_failure']}")
        self._restarts_max = status["restarts"]
        self._is_changing = False
        return status

    def _difference(self) -> str:
        """Returns the rows that have not arrived yet. A surplus row fails at once."""
        self._topics.read()
        for sink, required in self._required.items():
            written = self._topics.written[sink]
            if surplus := written - required - self._tolerated:
                raise Failure(f"wrong rows in `{sink}`: {list(surplus)}; missing: {list(required - written)}")
            if missing := required - written:
                return f"missing rows in `{sink}`: {list(missing)}"

        # With a decimal comma, the point separates thousands.
        factor = 1_000 if self._options["decimal"] == "," else 1
        totals = grouped([(key, value) for key, value, _ in self._events])
        states = grouped([(state, (amount + 0.25) * factor) for state, amount in self._orders.values()])
        for sink, expected in [("totals", totals), ("states", states)]:
            if (found := set(self._topics.latest[sink].values())) != expected:
                return f"wrong rows in `{sink}`: {found - expected}; missing: {expected - found}"
        return ""

    def _change(self, *arguments: str) -> None:
        try:
            self._cluster.run("stream", *arguments)
        except Refusal as refusal:
            raise Failure(f"a change was refused: {refusal}") from refusal
        self._is_changing = True

    def _change_with_consent(self, *arguments: str) -> None:
        try:
            self._cluster.run("stream", *arguments)
        except Refusal:
            self.counts["consents"] += 1
            self._change(*arguments, "--allow-state-loss")
        self._is_changing = True

    def _specification(self) -> str:
        options = self._options
        kafka = f"connector = 'kafka', brokers = '{self._topics.brokers}', client_id = '{options['client_id']}'"
        sink = f"{kafka}, compression = '{options['compression']}', transactional_id = '{options['transactional_id']}'"
        script = SCRIPT + TABLE if options["has_table"] else SCRIPT
        script = script.format(kafka=kafka, sink=sink, prefix=self._topics.prefix, **options)
        # A busy machine must not look like a failure.
        settings = {"workers": options["workers"], "epoch_ms": EPOCH_MS, "cpus": 1, "silence_ms": 60_000}
        path = self._cluster.directory / "job.json"
        path.write_text(json.dumps({"name": NAME, "sql": script} | settings))
        return str(path)

    def _status(self) -> Any:
        return self._cluster.json("stream", "show", NAME)


def grouped(rows: list[tuple[Any, Any]]) -> set[Row]:
    """Returns each key with the count and the sum of its values."""
    groups = defaultdict(list)
    for key, value in rows:
        groups[key].append(value)
    return {(key, len(values), sum(values)) for key, values in groups.items()}
