"""Queries whose text is valid in both systems, and has the same result.

Every table and view has the columns `id`, `g`, `x`, `y` and `s`, and a table may have `z`. A query reads two of them as
`l` and `r`. It has the columns `k`, `j`, `v`, `w` and `s`, and is unique by `k`, or else by `k` and `j`.
"""

import random
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

KEYS = ("k", "j")
VALUES = ("v", "w", "s")


class Shape(NamedTuple):
    # The expressions of `k`, `j`, `v`, `w` and `s`, separated by semicolons.
    columns: str
    rest: str
    # Only `k` and `j` together are unique.
    is_wide: bool = False
    is_distinct: bool = False


COPY = "l.id; COALESCE(l.g, -1); l.{a}; l.{b} + {n}; l.s"
PAIR = "l.id; COALESCE(r.id, -1); l.{a}; r.{c}; r.s"
GROUP = "COALESCE(l.g, -1); COUNT(*); {f}l.{a}); MAX(l.{b}); MIN(l.s)"
PAIR_GROUP = "COALESCE(l.g, -1); COUNT(*); {f}l.{a}); SUM(r.{c}); MAX(r.s)"
BY_GROUP = " GROUP BY COALESCE(l.g, -1)"
RANKED = (
    "(SELECT l.id, COALESCE(l.g, -1) AS g, l.{a} AS a, l.s, ROW_NUMBER() OVER (PARTITION BY COALESCE(l.g, -1) "
    "ORDER BY COALESCE(l.{b}, 0) DESC, l.id) AS place FROM {left} l WHERE {where}) t WHERE place <= {n}"
)
SHAPES = {
    "copy": Shape(COPY, "{left} l WHERE {where}"),
    "group": Shape(GROUP, "{left} l WHERE {where}" + BY_GROUP),
    "having": Shape(GROUP, "{left} l WHERE {where}" + BY_GROUP + " HAVING COUNT(*) > {n}"),
    "groups of groups": Shape(
        "size; COUNT(*); SUM(a); MIN(g); 'all'",
        "(SELECT l.g, COUNT(*) AS size, {f}l.{a}) AS a FROM {left} l WHERE {where} GROUP BY l.g) t GROUP BY size",
    ),
    "distinct": Shape("COALESCE(l.g, -1); COALESCE(l.{a}, -1); {n}; 0; 'one'", "{left} l WHERE {where}", True, True),
    "join": Shape(PAIR, "{left} l JOIN {right} r ON l.g = r.id WHERE {where}"),
    "left join": Shape(PAIR, "{left} l LEFT JOIN {right} r ON l.g = r.id AND r.{c} > {n} WHERE {where}"),
    "many to many": Shape("l.id; r.id; l.{a}; r.{c}; r.s", "{left} l JOIN {right} r ON l.g = r.g WHERE {where}", True),
    "join and group": Shape(PAIR_GROUP, "{left} l JOIN {right} r ON l.{b} = r.{c} WHERE {where}" + BY_GROUP),
    "full join": Shape(PAIR_GROUP, "{left} l FULL JOIN {right} r ON l.{b} = r.{c} WHERE {where}" + BY_GROUP),
    "top rows": Shape("id; g; a; {n}; s", RANKED),
    "top places": Shape("g; place; SUM(a); MIN(id); MIN(s)", RANKED + " GROUP BY g, place", True),
    "exists": Shape(COPY, "{left} l WHERE {where} AND EXISTS (SELECT 1 FROM {right} r WHERE r.{c} = l.{b})"),
    "not exists": Shape(COPY, "{left} l WHERE {where} AND NOT EXISTS (SELECT 1 FROM {right} r WHERE r.{c} = l.{b})"),
    "in": Shape(COPY, "{left} l WHERE {where} AND l.{b} IN (SELECT r.id FROM {right} r WHERE r.{c} > {n})"),
    "scalar subquery": Shape(
        "l.id; COALESCE(l.g, -1); (SELECT {f}r.{c}) FROM {right} r WHERE r.g = l.g); l.{a}; l.s",
        "{left} l WHERE {where}",
    ),
    "union": Shape(
        "g; COUNT(*); {f}a); MAX(id); MIN(s)",
        "(SELECT l.id, COALESCE(l.g, -1) AS g, l.{a} AS a, l.s FROM {left} l WHERE {where} "
        "UNION ALL SELECT r.id, COALESCE(r.g, -1), r.{c}, r.s FROM {right} r) t GROUP BY g",
    ),
}
FILTERS = ["TRUE", "TRUE", "l.{b} > {m}", "l.{b} <= {m}", "l.{b} IS NOT NULL", "l.s <> 'red'", "l.id % 3 <> {n}"]
AGGREGATES = ["SUM(", "SUM(", "MIN(", "MAX(", "COUNT(", "COUNT(DISTINCT "]

# The numeric columns of each table or view that a query may read.
Relations = Mapping[str, list[str]]


@dataclass(frozen=True)
class Query:
    """A shape, and the values of its placeholders."""

    shape: str
    left: str
    right: str
    a: str
    b: str
    c: str
    f: str
    n: int
    m: int
    filter: str

    @staticmethod
    def generate(rng: random.Random, relations: Relations, may_be_wide: bool) -> "Query":
        shapes = [name for name, shape in SHAPES.items() if may_be_wide or not shape.is_wide]
        left, right = rng.choices(list(relations), k=2)
        return Query(
            shape=rng.choice([*shapes, "copy", "copy", "group"]),
            left=left,
            right=right,
            a=rng.choice(relations[left]),
            b=rng.choice(relations[left]),
            c=rng.choice(relations[right]),
            f=rng.choice(AGGREGATES),
            n=rng.randint(1, 2),
            m=rng.randint(2, 7),
            filter=rng.choice(FILTERS),
        )

    def edited(self, rng: random.Random, relations: Relations, may_be_wide: bool) -> "Query":
        """Returns a query that differs in one part."""
        while True:
            part = rng.choice(["shape", "left", "right", "a", "b", "c", "f", "n", "m", "filter", "filter"])
            query = replace(self, **{part: getattr(Query.generate(rng, relations, may_be_wide), part)}).within(
                relations
            )
            if query.text() != self.text():
                return query

    def within(self, relations: Relations) -> "Query":
        """Replaces the relations and columns that do not exist."""
        left, right = (name if name in relations else next(iter(relations)) for name in (self.left, self.right))
        a, b, c = (
            column if column in relations[name] else "x"
            for name, column in [(left, self.a), (left, self.b), (right, self.c)]
        )
        return replace(self, left=left, right=right, a=a, b=b, c=c)

    def text(self, values: tuple[str, ...] = VALUES, condition: str = "") -> str:
        """Returns the query with the keys and these values. `condition` is a further filter on `l`."""
        shape = SHAPES[self.shape]
        expressions = dict(zip(KEYS + VALUES, shape.columns.split("; "), strict=True))
        columns = ", ".join(f"{expressions[name]} AS {name}" for name in KEYS + values)
        where = self.filter.format(**vars(self)) + (f" AND {condition}" if condition else "")
        text = f"SELECT {'DISTINCT ' * shape.is_distinct}{columns} FROM {shape.rest}".format(where=where, **vars(self))
        return text.replace("WHERE TRUE AND ", "WHERE ").replace(" WHERE TRUE", "")


def columns_read(text: str) -> set[tuple[str, str]]:
    """Returns the relations and columns that the text of one query reads."""
    relations = {alias: name for name, alias in re.findall(r"(?:FROM|JOIN) (\w+) ([lr])\b", text)}
    columns = {(relations[alias], column) for alias, column in re.findall(r"\b([lr])\.(\w+)", text)}
    return columns | {(name, "id") for name in relations.values()}
