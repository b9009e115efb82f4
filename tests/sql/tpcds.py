"""Compares `proffer stream try` with DuckDB on the 99 queries of TPC-DS, which DuckDB's extension generates."""

import argparse
import datetime
import importlib.resources
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import duckdb
from differential.data import Row
from differential.results import OPERATION, written
from tpch import POLL_SECONDS, difference

# The workers of each run of an unbounded job. Each run gets a part of the rows, and all but the last are killed.
WORKERS = (2, 3, 1)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tpcds", description=__doc__)
    parser.add_argument("program", help="path of the `proffer` command")
    parser.add_argument("--scale", type=float, default=0.01, help="scale factor of the data")
    parser.add_argument("--query", type=int, action="append", help="run only this query; may be repeated")
    parser.add_argument("--unbounded", action="store_true", help="write changes, and kill and rescale each job")
    parser.add_argument("--timeout", type=float, default=300, help="seconds to wait for each run of a job")
    return parser.parse_args()


class Comparison:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options = options
        self.data, self.job = directory / "data", directory / "job"
        self.duckdb = duckdb.connect()
        package = Path(str(importlib.resources.files("duckdb_extension_tpcds")))
        self.duckdb.load_extension(str(next(package.rglob("tpcds.duckdb_extension"))))
        self.duckdb.execute(f"CALL dsdgen(sf = {options.scale})")
        # The rules of PostgreSQL, which Proffer follows.
        self.duckdb.execute("SET integer_division = true; SET default_null_order = 'nulls_last_on_asc_first_on_desc'")
        self.tables: list[str] = [name for (name,) in self.duckdb.sql("SHOW TABLES").fetchall()]
        self.data.mkdir()
        for table in self.tables:
            for part in range(len(WORKERS)):
                rows = self.duckdb.sql(f"FROM {table} WHERE rowid % {len(WORKERS)} = {part}")
                rows.write_parquet(str(self.data / f"{table}-{part}.parquet"))

    def declaration(self, table: str) -> str:
        columns = ", ".join(f"{name} {kind}" for name, kind, *_ in self.duckdb.sql(f"DESCRIBE {table}").fetchall())
        options = f"path = '{self.job / table}/*', format = 'parquet', bounded = {not self.options.unbounded}"
        return f"CREATE SOURCE {table} ({columns}) WITH (connector = 'files', {options});"

    def check(self, query: str) -> tuple[str, int]:
        """Runs one query. Returns what is wrong with it, and the number of expected rows that have a value."""
        result = self.duckdb.execute(query)
        names = [f"c{column}" for column in range(len(result.description))]
        rows = [[str(one) if isinstance(one, datetime.date) else one for one in row] for row in result.fetchall()]
        expected = [dict(zip(names, row, strict=True)) for row in rows]
        tables = [table for table in self.tables if re.search(rf"\b{table}\b", query, re.IGNORECASE)]
        shutil.rmtree(self.job, ignore_errors=True)
        for table in tables:
            (self.job / table).mkdir(parents=True)
        changes = f", operation = '{OPERATION}'" if self.options.unbounded else ""
        script = [
            *map(self.declaration, tables),
            f"CREATE VIEW answer ({', '.join(names)}) AS {query.strip().removesuffix(';')};",
            f"CREATE SINK result WITH (connector = 'files', path = '{self.job}/result'{changes})",
            "AS SELECT * FROM answer;",
        ]
        (self.job / "job.sql").write_text("\n".join(script), encoding="utf-8")
        wrong = ""
        for part, workers in enumerate(WORKERS):
            for table in tables:
                (self.job / table / f"{part}.parquet").hardlink_to(self.data / f"{table}-{part}.parquet")
            is_last = part + 1 == len(WORKERS)
            if not wrong and (is_last or self.options.unbounded):
                wrong = self.run(workers if self.options.unbounded else WORKERS[0], expected if is_last else None)
        return wrong, sum(any(row) for row in rows)

    def run(self, workers: int, expected: list[Row] | None) -> str:
        """Runs the job until it has the expected rows. Without them, kills it after its first new snapshot."""
        command = [self.options.program, "stream", "try", "--workers", str(workers), self.job / "job.sql"]
        command += ["--store", self.job / "snapshots"] if self.options.unbounded else []
        log, before = self.job / "log", self.latest_snapshot()
        with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as job:
            try:
                if not self.options.unbounded:
                    has_failed = job.wait(self.options.timeout) != 0
                else:
                    self.wait(job, lambda: self.latest_snapshot() != before)
                    if expected is not None:
                        self.wait(job, lambda: not difference(written(self.job / "result"), expected))
                    has_failed = job.poll() is not None
                    # After an interrupt, the job commits the changes of all rows that it has read.
                    job.send_signal(signal.SIGKILL if expected is None else signal.SIGINT)
                    job.wait(self.options.timeout)
                if has_failed:
                    return log.read_text(encoding="utf-8").strip()
                return "" if expected is None else difference(written(self.job / "result"), expected)
            except (TimeoutError, subprocess.TimeoutExpired):
                return f"timeout: {difference(written(self.job / 'result'), expected or [])}"
            finally:
                job.kill()

    def latest_snapshot(self) -> list[bytes]:
        return [path.read_bytes() for path in (self.job / "snapshots").glob("*.current")]

    def wait(self, job: subprocess.Popen[bytes], is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + self.options.timeout
        while job.poll() is None and not is_done():
            if time.monotonic() > deadline:
                raise TimeoutError
            time.sleep(POLL_SECONDS)


def main() -> int:
    options, total, right, with_rows = arguments(), 0, 0, 0
    with tempfile.TemporaryDirectory(prefix="proffer-tpcds-") as directory:
        comparison = Comparison(options, Path(directory))
        for number, query in comparison.duckdb.sql("FROM tpcds_queries()").fetchall():
            if not options.query or number in options.query:
                start = time.monotonic()
                wrong, rows = comparison.check(query)
                total, right, with_rows = total + 1, right + (not wrong), with_rows + (not wrong and rows > 0)
                print(f"query {number} ({time.monotonic() - start:.1f} s, {rows} rows): {wrong or 'right'}", flush=True)
    print(f"{right} of {total} are right; {with_rows} of these return rows")
    return int(right < total)


if __name__ == "__main__":
    sys.exit(main())
