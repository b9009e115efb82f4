"""Compares `proffer stream try` with DuckDB on the 22 queries in `tpch.sql`, over data from `tpchgen-cli`."""

import argparse
import datetime
import json
import math
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import duckdb
from differential.data import Row
from differential.results import OPERATION, counted, written

KEYS = {
    "customer": "c_custkey",
    "lineitem": "l_orderkey, l_linenumber",
    "nation": "n_nationkey",
    "orders": "o_orderkey",
    "part": "p_partkey",
    "partsupp": "ps_partkey, ps_suppkey",
    "region": "r_regionkey",
    "supplier": "s_suppkey",
}
POLL_SECONDS = 0.1
# DuckDB divides DECIMALs as DOUBLEs, while Proffer rounds the quotient to at least six places.
TOLERANCE = 1e-6


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tpch", description=__doc__)
    parser.add_argument("program", help="path of the `proffer` command")
    parser.add_argument("--scale", default="0.01", help="scale factor of the data")
    parser.add_argument("--query", type=int, action="append", help="run only this query; may be repeated")
    parser.add_argument("--tables", action="store_true", help="declare TABLEs with primary keys, not SOURCEs")
    parser.add_argument("--unbounded", action="store_true", help="follow the files, and write changes")
    parser.add_argument("--workers", default="2", help="workers of each job")
    parser.add_argument("--timeout", type=float, default=300, help="seconds to wait for the rows of a job")
    return parser.parse_args()


def queries() -> dict[int, list[str]]:
    """Returns the statements of each query. The last one gives the rows."""
    parts = re.split(
        r"^-- (\d+): .*$", Path(__file__).with_suffix(".sql").read_text(encoding="utf-8"), flags=re.MULTILINE
    )
    return {int(number): text.split(";")[:-1] for number, text in zip(parts[1::2], parts[2::2], strict=True)}


def ordered(rows: list[Row]) -> list[list[Any]]:
    """Applies changes, and returns the values of the rows that are left. Each starts with how often it is there."""
    left = [[count, *json.loads(row).values()] for row, count in counted(rows).items() if count]
    return sorted(
        left, key=lambda row: [f"{value:.4g}" if isinstance(value, float) else str(value) for value in row] + row
    )


def difference(found: list[Row], expected: list[Row]) -> str:
    """Describes the first difference. Empty if there is none."""
    ours, theirs = ordered(found), ordered(expected)
    if len(ours) != len(theirs):
        return f"{len(ours)} rows, expected {len(theirs)}"
    for one, other in zip(ours, theirs, strict=True):
        if not all(map(is_close, one, other)):
            return f"{one}, expected {other}"
    return ""


def is_close(one: Any, other: Any) -> bool:
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=1e-10, abs_tol=TOLERANCE)
    return bool(one == other)


class Comparison:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options = options
        self.directory = directory
        generator = Path(sys.executable).with_name("tpchgen-cli")
        subprocess.run([generator, "parquet", "--quiet", "-s", options.scale, "-o", directory], check=True)
        self.duckdb = duckdb.connect()
        for table in KEYS:
            self.duckdb.read_parquet(str(directory / f"{table}.parquet")).create_view(table)

    def declaration(self, table: str) -> str:
        columns = ", ".join(f"{name} {kind}" for name, kind, *_ in self.duckdb.sql(f"DESCRIBE {table}").fetchall())
        kind, key = ("TABLE", f", PRIMARY KEY ({KEYS[table]})") if self.options.tables else ("SOURCE", "")
        options = (
            f"path = '{self.directory / table}.parquet', format = 'parquet', bounded = {not self.options.unbounded}"
        )
        return f"CREATE {kind} {table} ({columns}{key}) WITH (connector = 'files', {options})"

    def expected(self, statements: list[str]) -> list[Row]:
        result = self.duckdb.execute(";".join(statements))
        names = [name for name, *_ in result.description]
        rows = [
            [str(value) if isinstance(value, datetime.date) else value for value in row] for row in result.fetchall()
        ]
        return [dict(zip(names, row, strict=True)) for row in rows]

    def check(self, number: int, statements: list[str]) -> str:
        """Runs one query, and describes what is wrong with it."""
        expected = self.expected(statements)
        if not any(value is not None for row in expected for value in row.values()):
            return "the query finds nothing at this scale"
        output, script, log = (self.directory / f"q{number}{suffix}" for suffix in ("", ".sql", ".log"))
        changes = f", operation = '{OPERATION}'" if self.options.unbounded else ""
        sink = f"CREATE SINK result WITH (connector = 'files', path = '{output}'{changes}) AS {statements[-1]}"
        script.write_text(";\n".join([*map(self.declaration, KEYS), *statements[:-1], sink]), encoding="utf-8")
        command = [self.options.program, "stream", "try", "--workers", self.options.workers, script]
        if self.options.unbounded:
            command += ["--store", self.directory / f"q{number}-store"]
        with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as job:
            try:
                return self.wait(job, output, expected)
            except subprocess.CalledProcessError as error:
                return f"exit code {error.returncode}: {log.read_text(encoding='utf-8').strip()}"
            finally:
                job.kill()

    def wait(self, job: subprocess.Popen[bytes], output: Path, expected: list[Row]) -> str:
        """Waits until a bounded job has finished, or an unbounded one has written the expected rows."""
        deadline, wrong = time.monotonic() + self.options.timeout, "no result"
        while time.monotonic() < deadline:
            try:
                if code := job.wait(POLL_SECONDS):
                    raise subprocess.CalledProcessError(code, job.args)
                return difference(written(output), expected)
            except subprocess.TimeoutExpired:
                if self.options.unbounded and not (wrong := difference(written(output), expected)):
                    return ""
        return f"timeout: {wrong}"


def main() -> int:
    options, failures = arguments(), 0
    with tempfile.TemporaryDirectory(prefix="proffer-tpch-") as directory:
        comparison = Comparison(options, Path(directory))
        for number, statements in queries().items():
            if not options.query or number in options.query:
                start = time.monotonic()
                wrong = comparison.check(number, statements)
                failures += bool(wrong)
                print(f"query {number} ({time.monotonic() - start:.1f} s): {wrong or 'right'}", flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
