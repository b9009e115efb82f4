"""Comparison of a sink's rows with the expected ones."""

import datetime
import decimal
import json
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .data import Row

# The column in which a sink reports the kind of each change.
OPERATION = "op"


def written(directory: Path) -> list[Row]:
    """Returns the rows that a files sink has committed."""
    texts = (path.read_text(encoding="utf-8") for path in directory.glob("*.json"))
    return [json.loads(line) for text in texts for line in text.split("\n") if line]


def canonical(value: Any) -> Any:
    """Numbers are compared to eleven digits, and zero has no sign."""
    if isinstance(value, datetime.datetime):
        return value.isoformat(timespec="milliseconds") + "Z"
    if isinstance(value, int | float | decimal.Decimal) and not isinstance(value, bool):
        # Without the factor, the last bit would decide how a tie such as 209357.953125 is rounded.
        return float(f"{float(value) * (1 + 1.37e-13):.11g}") + 0.0
    return value


def counted(rows: Iterable[Row]) -> Counter[str]:
    """Applies changes, and returns how often each row is left."""
    counts: Counter[str] = Counter()
    for row in rows:
        values = {name: canonical(value) for name, value in row.items() if name != OPERATION}
        is_retraction = row.get(OPERATION) in ("delete", "update_before")
        counts[json.dumps(values, ensure_ascii=False, sort_keys=True)] += -1 if is_retraction else 1
    return counts


def difference(found: Iterable[Row], expected: Iterable[Row]) -> str:
    """Describes the rows that differ. Empty if there are none."""
    ours, theirs = counted(found), counted(expected)
    rows = sorted(row for row in {*ours, *theirs} if ours[row] != theirs[row])
    return "; ".join(f"{ours[row]} times, expected {theirs[row]}: {row}" for row in rows)
