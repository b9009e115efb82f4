"""Reads and writes partitioned data sets with pandas, pyarrow and DuckDB, with their default settings."""

import datetime
import json
import sys
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq


def lines(rows: list[dict[str, Any]]) -> list[str]:
    return sorted(f"{row['n']} {row['day']} {'NULL' if pd.isna(row['land']) else row['land']}" for row in rows)


def read(directory: Path) -> None:
    results = {}
    for name in ("values", "nulls"):
        path = directory / name
        # pandas cannot convert the categories that pyarrow infers if one is NULL, whoever wrote them.
        options = {"partitioning": ds.HivePartitioning.discover()} if name == "nulls" else {}
        results[name] = {
            "pandas": lines(pd.read_parquet(path, **options).to_dict("records")),
            "pyarrow": lines(pq.read_table(path).to_pylist()),
            "duckdb": lines(duckdb.sql(f"FROM '{path}/**/*.parquet'").to_arrow_table().to_pylist()),
        }
    print(json.dumps(results))


def write(directory: Path) -> None:
    table = pa.table(
        {
            "n": [1, 2, 3],
            "land": ["Zürich 10:30/a=b%2F+", None, "NULL"],
            "day": [datetime.date(2026, 3, 1), None, datetime.date(2026, 3, 2)],
            "at": pa.array([1_500, None, 0], pa.timestamp("ms", "UTC")),
            "ok": [True, None, False],
        }
    )
    columns = table.column_names[1:]
    for kind in ("parquet", "csv"):
        path = directory / f"pyarrow.{kind}"
        ds.write_dataset(table, path, format=kind, partitioning=columns, partitioning_flavor="hive")
        names = ", ".join(f'"{name}"' for name in columns)
        duckdb.from_arrow(table).query("t", f"COPY t TO '{directory}/duckdb.{kind}' (PARTITION_BY ({names}))")


{"write": write, "read": read}[sys.argv[1]](Path(sys.argv[2]))
