"""Benchmark of an update that rebuilds a query from a stored table, against the same query on bounded input.

    python3 tests/benches/streaming/rebuild.py target/release/proffer [--rows N] [--rounds N] [--workers N]

The table is read from Parquet files, and the sinks are in PostgreSQL, so this needs root and Debian's `postgresql`. Each
figure is the CPU time of one `proffer stream try`, from its start until its sinks have the right rows. So an update
includes the cost of a plain restart: reading the snapshot and writing the next one.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "sql"))
from differential.histories import postgres

TIMEOUT_SECONDS = 1800
GROUPS = 1000
COLUMNS = "id BIGINT, shop BIGINT, amount BIGINT"
# The least amount that each query counts.
OLD, NEW = 0, 100
# For each case: the declaration of its input if that is bounded, and the query of each sink.
CASES = {
    "bounded_source": (f"SOURCE orders ({COLUMNS})", {"added": NEW}),
    "bounded_table": (f"TABLE orders ({COLUMNS}, PRIMARY KEY (id))", {"added": NEW}),
    "restart": (None, {"totals": OLD}),
    "new_query": (None, {"totals": OLD, "added": NEW}),
    "changed_query": (None, {"totals": NEW}),
}


class Bench:
    def __init__(self, options: argparse.Namespace, directory: Path, database: postgres.Session) -> None:
        self.options = options
        self.directory = directory
        self.database = database

    def prepare(self) -> None:
        """Stores the table in a snapshot, and then adds a row, whose arrival shows that a restart has finished."""
        shop, amount = f"id * 7919 % {GROUPS}", "id * 104729 % 997"
        rows = f"SELECT id, {shop} AS shop, {amount} AS amount FROM generate_series(1, {self.options.rows}::bigint) id"
        for table in ("totals", "added", "stored_totals"):
            self.database.query(f"CREATE TABLE {table} (shop bigint PRIMARY KEY, orders bigint, amount bigint)")
        self.expected = {least: set(self.database.query(query(least, f"({rows}) orders"))) for least in (OLD, NEW)}
        with (self.directory / "orders.csv").open("w") as file:
            file.writelines(f"{n},{n * 7919 % GROUPS},{n * 104729 % 997}\n" for n in range(1, self.options.rows + 1))
        self.convert("orders")
        self.run(None, {"totals": OLD}, self.directory / "stored")
        self.database.query("INSERT INTO stored_totals TABLE totals")
        (self.directory / "last.csv").write_text("0,-1,500\n")
        self.convert("last")
        for expected in self.expected.values():
            expected.add(("-1", "1", "500"))

    def convert(self, name: str) -> None:
        """Moves the rows of a CSV file into the Parquet files."""
        source, parts = self.directory / f"{name}.csv", self.directory / name
        script = f"""
            CREATE SOURCE lines ({COLUMNS}) WITH (connector = 'files', path = '{source}', format = 'csv', bounded = TRUE);
            CREATE SINK parts WITH (connector = 'files', path = '{parts}', format = 'parquet') AS SELECT * FROM lines;"""
        subprocess.run([self.options.program, "stream", "try", "-"], input=script, text=True, check=True)
        source.unlink()

    def measure(self, case: str) -> float:
        declaration, sinks = CASES[case]
        store = self.directory / "store"
        self.database.query("TRUNCATE totals, added, proffer_commits; INSERT INTO totals TABLE stored_totals")
        if declaration:
            return self.run(declaration, sinks, None)
        shutil.copytree(self.directory / "stored", store)
        try:
            return self.run(None, sinks, store)
        finally:
            shutil.rmtree(store)

    def run(self, bounded: str | None, sinks: dict[str, int], store: Path | None) -> float:
        """Returns the CPU time until the sinks are right."""
        files = (
            f"connector = 'files', path = '{self.directory}/*/*.parquet', format = 'parquet', bounded = {bool(bounded)}"
        )
        script = f"CREATE {bounded or CASES['bounded_table'][0]} WITH ({files});\n"
        server = f"host = '127.0.0.1', port = {self.database.port}, database = 'postgres', user = 'postgres'"
        for sink, least in sinks.items():
            options = f"connector = 'postgres', {server}, table = '{sink}', key = 'shop'"
            script += f"CREATE SINK {sink} WITH ({options}) AS {query(least, 'orders')};\n"
        (path := self.directory / "rebuild.sql").write_text(script)
        command = [self.options.program, "stream", "try", str(path), f"--workers={self.options.workers}"]
        before, deadline = os.times(), time.monotonic() + TIMEOUT_SECONDS
        with subprocess.Popen(command + ([f"--store={store}"] if store else [])) as process:
            try:
                while True:
                    has_exited = process.poll() is not None
                    if all(set(self.database.query(f"TABLE {sink}")) == self.expected[n] for sink, n in sinks.items()):
                        break
                    if has_exited or time.monotonic() > deadline:
                        raise RuntimeError(f"the sinks do not have the right rows:\n{script}")
                    time.sleep(0.05)
            finally:
                process.kill()
        after = os.times()
        return after.children_user + after.children_system - before.children_user - before.children_system


def query(least: int, relation: str) -> str:
    return (
        f"SELECT shop, COUNT(*) AS orders, SUM(amount) AS amount FROM {relation} WHERE amount >= {least} GROUP BY shop"
    )


def report(figure: str, value: float, unit: str) -> None:
    print(json.dumps({"bench": "streaming-rebuild", "figure": figure, "value": round(value, 3), "unit": unit}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="path of the `proffer` command")
    parser.add_argument("--rows", type=int, default=5_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workers", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="proffer-rebuild-", dir="/var/tmp") as name:
        (directory := Path(name)).chmod(0o755)
        with postgres.server(directory / "postgres") as database:
            bench = Bench(options, directory, database)
            bench.prepare()
            rounds = [{case: bench.measure(case) for case in CASES} for _ in range(options.rounds)]
    seconds = {case: statistics.median(times[case] for times in rounds) for case in CASES}
    for case, value in seconds.items():
        report(f"{case}_processor_seconds", value, "s")
    for case in ("new_query", "changed_query"):
        for baseline in ("bounded_table", "bounded_source"):
            report(f"{case}_to_{baseline}", seconds[case] / seconds[baseline], "x")
            report(
                f"{case}_without_restart_to_{baseline}", (seconds[case] - seconds["restart"]) / seconds[baseline], "x"
            )


if __name__ == "__main__":
    main()
