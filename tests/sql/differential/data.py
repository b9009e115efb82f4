"""Seeded input: the files that a job reads, and the same rows in DuckDB."""

import datetime
import json
import random
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import duckdb

Row = dict[str, Any]

# Europe's clocks skip an hour, or repeat one, three hours later.
STARTS = [datetime.datetime(2026, 3, 28, 22, 0), datetime.datetime(2026, 10, 24, 22, 0)]
# A DOUBLE that stays in a table until its row changes. Sums with it are still exact.
OUTLIER = 4294967295.0
TYPES = {
    "id": "INT",
    "k": "INT",
    "n": "BIGINT",
    "d": "DECIMAL(10,2)",
    "f": "DOUBLE",
    "g": "VARCHAR",
    "s": "VARCHAR",
    "b": "BOOLEAN",
    "ts": "TIMESTAMP",
}
COLUMNS = ", ".join(f"{name} {kind}" for name, kind in TYPES.items())
STREAMS = ["s1", "s2"]
# Change records of Debezium.
TABLES = ["c1", "c2"]
# A table with a watermark, for joins by event time.
VERSIONS = "v1"
TEXTS = ["", " ", "a", "A", "ab", "a b ", "Zoë", "ñu", "日本語", "🙂x", "a,b,c", "50%", "o'k", "12", "-3"]
UNCHANGED = "__debezium_unavailable_value"
# The delay of watermarks. Timed rows are out of order by less.
DELAY_SECONDS = 3


class Data:
    """The input of one seed."""

    def __init__(self, rng: random.Random, directory: Path) -> None:
        self.rng = rng
        self.directory = directory
        self.start = rng.choice(STARTS)
        self.rows: dict[str, dict[int, Row]] = {name: {} for name in STREAMS + TABLES}
        self.database = duckdb.connect(config={"threads": 1})
        self.database.execute(
            "SET integer_division = true; SET default_null_order = 'nulls_last_on_asc_first_on_desc'; "
            "SET TimeZone = 'UTC'"
        )
        # This optimizer loses a group of NULLs behind outer joins, as in the query restart-1043-q6.
        self.database.execute("SET disabled_optimizers = 'statistics_propagation'")
        directory.mkdir()

    def row(self, key: int, time: datetime.datetime | None = None) -> Row:
        """Returns a row of few distinct values, many of them NULL."""
        rng = self.rng

        def pick(*values: Any) -> Any:
            return None if rng.random() < 0.18 else rng.choice(values)

        offset = datetime.timedelta(minutes=30 * rng.randint(-3, 60), milliseconds=rng.choice([0, 0, 1, 999]))
        time = time or pick(self.start + offset)
        return {
            "id": key,
            "k": pick(*range(-1, 5)),
            "n": pick(0, 1, 1, -1, 2, 7, -7, 100, 3_000_000_000),
            "d": pick("0.00", "0.05", "1.50", "-1.50", "2.50", "-0.45", "19.99", "12345.67"),
            "f": pick(0.0, 0.25, -0.25, 1.5, 2.0, -8.0, 1024.125),
            "g": pick("a", "b", "B", "é", ""),
            "s": pick(*TEXTS),
            "b": pick(True, False),
            "ts": time and time.isoformat(timespec="milliseconds"),
        }

    def grow(self, count: int) -> None:
        """Appends rows to the streams, and inserts, updates and deletions to the tables. Some get none."""
        for name, rows in self.rows.items():
            added = 0 if self.rng.random() < 0.1 else count
            if name in STREAMS:
                records = [self.append(rows) for _ in range(added)]
            else:
                records = [self.change(rows) for _ in range(2 * added)]
                # Two rows whose sum is infinite come and go.
                huge = [{**self.row(key), "f": 1.7e308} for key in (98, 99)] * (self.rng.random() < 0.5)
                records[:0] = [{"before": None, "after": row, "op": "c"} for row in huge]
                records += [{"before": row, "after": None, "op": "d"} for row in huge]
            self.write(name, records, rows.values())

    def append(self, rows: dict[int, Row]) -> Row:
        key = len(rows) + 1
        is_copy = rows and self.rng.random() < 0.2
        rows[key] = {**self.rng.choice(list(rows.values())), "id": key} if is_copy else self.row(key)
        return rows[key]

    def change(self, rows: dict[int, Row]) -> Row:
        rng = self.rng
        key = rng.randint(0, 9)
        before = rows.get(key)
        if before and rng.random() < 0.35:
            del rows[key]
            return {"before": rng.choice([before, {"id": key}]), "after": None, "op": "d"}
        after = rows[key] = self.row(key)
        if rng.random() < 0.1:
            after["f"] = OUTLIER
        if before and before["s"] is not None and rng.random() < 0.3:
            rows[key] = {**after, "s": before["s"]}
            return {"before": None, "after": {**after, "s": UNCHANGED}, "op": "u"}
        return {"before": rng.choice([before, None]), "after": after, "op": "u" if before else "c"}

    def fill_by_time(self, seconds: int) -> None:
        """Writes rows that are out of order, but not late."""
        rng = self.rng
        for name in [*STREAMS, VERSIONS]:
            is_table = name == VERSIONS
            times = rng.sample(range(seconds), seconds // 2) if is_table else rng.choices(range(seconds), k=seconds)
            times.sort(key=lambda time: time + rng.uniform(0, DELAY_SECONDS - 0.1))
            rows = [
                self.row(rng.randint(0, 3) if is_table else key, self.start + datetime.timedelta(seconds=time))
                for key, time in enumerate(times)
            ]
            self.write(name, rows, rows)

    def write(self, name: str, records: Iterable[Row], rows: Iterable[Row]) -> None:
        """Appends records to the job's file, and replaces DuckDB's table with the rows."""
        with (self.directory / f"{name}.json").open("a", encoding="utf-8") as file:
            file.write(lines(records))
        current = self.directory / f"{name}.rows"
        current.write_text(lines(rows), encoding="utf-8")
        self.database.execute(
            f"CREATE OR REPLACE TABLE {name} AS FROM read_json(?, format = 'newline_delimited', columns = {TYPES})",
            [str(current)],
        )

    def expected(self, query: str) -> list[Row]:
        """Returns DuckDB's result."""
        result = self.database.execute(query)
        names = [column[0] for column in result.description]
        return [dict(zip(names, values, strict=True)) for values in result.fetchall()]


def lines(records: Iterable[Row]) -> str:
    return "".join(json.dumps(record, ensure_ascii=False) + "\n" for record in records)


def declaration(name: str, *, bounded: bool, timed: bool, view: str | None) -> str:
    """Declares an input. With `view`, queries see it through a view of that form."""
    declared = name if view is None else f"{name}_source"
    columns = COLUMNS
    options = f"connector = 'files', path = '${{in}}/{name}.json', bounded = {bounded}"
    if name not in STREAMS:
        columns += ", PRIMARY KEY (id)"
    if name in TABLES:
        options += ", format = 'debezium'"
    if timed:
        columns += f", WATERMARK FOR ts AS ts - INTERVAL '{DELAY_SECONDS}' SECOND"
    text = f"CREATE {'SOURCE' if name in STREAMS else 'TABLE'} {declared} ({columns}) WITH ({options});\n"
    return text if view is None else f"{text}CREATE VIEW {name} AS {view.format(declared)};\n"


# Views that have the rows and columns of their input.
VIEWS = [
    "SELECT * FROM {}",
    f"SELECT {', '.join(reversed(TYPES))} FROM {{}}",
    (
        f"SELECT {', '.join(f'{name}_ AS {name}' for name in TYPES)} "
        f"FROM (SELECT {', '.join(f'{name} AS {name}_' for name in TYPES)} FROM {{}}) AS renamed"
    ),
    "SELECT * FROM {} WHERE n IS DISTINCT FROM 12345",
]
