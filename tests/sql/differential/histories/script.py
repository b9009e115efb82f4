"""The script of a job, and its random edits."""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from .queries import KEYS, SHAPES, VALUES, Query, Relations, columns_read

TABLES = ("a", "b", "c")
NUMBERS = ["g", "x", "y"]
VIEWS = ("v1", "v2")
SINKS = ("o1", "o2", "o3", "o4")
CONNECTION = "connector = 'postgres', host = '127.0.0.1', port = ${port}, database = 'postgres', user = 'postgres'"
# Disjoint conditions, between which a row can move.
HALVES = ("COALESCE(l.y, 0) < 5", "COALESCE(l.y, 0) >= 5")


@dataclass(frozen=True)
class Sink:
    target: str
    query: Query
    # The target is unique only by both keys. Any other target is also unique by `k`.
    is_wide: bool
    # Without a key, the sink appends every change.
    key: str | None
    values: tuple[str, ...]
    # The query of a second INSERT. Both are then copies of one relation, and each has one of the `HALVES`.
    second: Query | None = None

    def inserts(self) -> list[str]:
        if self.second is None:
            return [self.query.text(self.values)]
        return [query.text(self.values, half) for query, half in zip((self.query, self.second), HALVES, strict=True)]

    def definition(self) -> str:
        """Returns the statement that creates the target, or empties it."""
        keys = "PRIMARY KEY (k, j)" if self.is_wide else "PRIMARY KEY (k, j), UNIQUE (k)"
        rest = keys if self.key else "op text, position serial PRIMARY KEY"
        columns = f"k bigint, j bigint, v bigint, w bigint, s text, {rest}"
        return f"CREATE TABLE IF NOT EXISTS {self.target} ({columns}); DELETE FROM {self.target}"

    def contents(self) -> str:
        """Returns the query for the rows of the target. A row that was retracted too often appears twice."""
        columns = ", ".join(KEYS + self.values)
        if self.key:
            return f"SELECT {columns} FROM {self.target}"
        count = "SUM(CASE WHEN op IN ('insert', 'update_after') THEN 1 ELSE -1 END)"
        rows = f"SELECT {columns}, {count} AS n FROM {self.target} GROUP BY {columns}"
        return f"SELECT {columns} FROM ({rows}) t, generate_series(1, CASE WHEN n < 0 THEN 2 ELSE n END)"


@dataclass
class Script:
    # The numeric columns of the tables in the database.
    numbers: dict[str, list[str]]
    # A publication that all tables share. Otherwise the job creates one for each.
    publication: str | None
    # The columns that are declared even if no query reads them.
    spare: dict[str, list[str]] = field(default_factory=dict)
    # The tables whose columns are declared in reverse order.
    reversed_tables: set[str] = field(default_factory=set)
    # The tables whose numbers are declared as INT, and not as BIGINT.
    narrow_tables: set[str] = field(default_factory=set)
    views: dict[str, Query] = field(default_factory=dict)
    sinks: dict[str, Sink] = field(default_factory=dict)

    def relations(self, before: str | None = None) -> Relations:
        """Returns the tables, and the views that a sink or the view `before` may read."""
        return self.numbers | {name: NUMBERS for name in sorted(self.views) if before is None or name < before}

    def declared(self) -> dict[str, list[str]]:
        """Returns the columns of the tables that the script names."""
        read = {column for text in self._texts() for column in columns_read(text)}
        return {
            table: [
                name for name in ["id", *numbers, "s"] if (table, name) in read or name in self.spare.get(table, [])
            ]
            for table, numbers in self.numbers.items()
            if (table, "id") in read
        }

    def captured(self) -> list[str]:
        """Returns the tables on which a sink depends."""
        read = {name for sink in self.sinks.values() for text in sink.inserts() for name, _ in columns_read(text)}
        for view in sorted(self.views, reverse=True):
            if view in read:
                read |= {name for name, _ in columns_read(self.views[view].text())}
        return [table for table in TABLES if table in read]

    def text(self) -> str:
        return "".join(f"{statement};\n" for statement in self._statements())

    def expected(self) -> dict[str, str]:
        """Returns the query with which PostgreSQL computes the rows of each target."""
        views = ", ".join(self._views())
        prefix = f"WITH {views} " if views else ""
        return {sink.contents(): prefix + " UNION ALL ".join(sink.inserts()) for sink in self.sinks.values()}

    def repair(self) -> None:
        """Rewrites the queries that read a view or a column that is gone."""
        self.views = {name: query.within(self.relations(name)) for name, query in self.views.items()}
        for name, sink in self.sinks.items():
            query = sink.query.within(self.relations())
            second = sink.second and replace(sink.second, left=query.left).within(self.relations())
            self.sinks[name] = replace(sink, query=query, second=second)

    def _texts(self) -> Iterator[str]:
        yield from (query.text() for query in self.views.values())
        yield from (text for sink in self.sinks.values() for text in sink.inserts())

    def _views(self) -> list[str]:
        return [f"{name} (id, g, x, y, s) AS ({query.text()})" for name, query in sorted(self.views.items())]

    def _statements(self) -> Iterator[str]:
        publication = f", publication = '{self.publication}'" if self.publication else ""
        for table, names in self.declared().items():
            number = "INT" if table in self.narrow_tables else "BIGINT"
            columns = _typed(names[::-1] if table in self.reversed_tables else names, number)
            options = f"{CONNECTION}, table = '{table}', slot = '{table}'{publication}"
            yield f"CREATE TABLE {table} ({columns}, PRIMARY KEY (id)) WITH ({options})"
        yield from (f"CREATE VIEW {view}" for view in self._views())
        for name, sink in self.sinks.items():
            mode = f"key = '{sink.key}'" if sink.key else "operation = 'op'"
            options = f"{CONNECTION}, table = '{sink.target}', {mode}"
            yield f"CREATE SINK {name} ({_typed([*KEYS, *sink.values], 'BIGINT')}) WITH ({options})"
            yield from (f"INSERT INTO {name} {text}" for text in sink.inserts())


def _typed(names: list[str], number: str) -> str:
    return ", ".join(f"{name} {'VARCHAR' if name == 's' else number}" for name in names)


class Editor:
    """Each edit changes a script in place, or leaves it if the edit does not apply."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self._targets = 0
        self.weights: dict[Callable[[Script], None], int] = {
            self.add_sink: 5,
            self.remove_sink: 3,
            self.change_query: 10,
            self.change_sink_column: 3,
            self.change_key: 1,
            self.change_target: 1,
            self.rename_sink: 1,
            self.change_second_insert: 4,
            self.add_view: 3,
            self.remove_view: 1,
            self.change_view: 5,
            self.change_declared_column: 2,
            self.change_declared_types: 1,
            self.reorder: 1,
        }

    def edit(self, script: Script) -> str:
        """Makes one edit that changes the script's text, and returns its name."""
        before = script.text()
        while True:
            (edit,) = self.rng.choices(list(self.weights), list(self.weights.values()))
            edit(script)
            script.repair()
            if script.text() != before:
                return edit.__name__.replace("_", " ")

    def add_sink(self, script: Script) -> None:
        if free := [name for name in SINKS if name not in script.sinks]:
            query = Query.generate(self.rng, script.relations(), may_be_wide=True)
            is_wide = SHAPES[query.shape].is_wide
            values = tuple(name for name in VALUES if self.rng.random() < 0.6)
            key = None if self.rng.random() < 0.12 else "k,j" if is_wide else "k"
            script.sinks[free[0]] = Sink(self._target(), query, is_wide, key, values)

    def remove_sink(self, script: Script) -> None:
        if len(script.sinks) > 1:
            del script.sinks[self._sink(script)[0]]

    def change_query(self, script: Script) -> None:
        name, sink = self._sink(script)
        query = sink.query.edited(self.rng, script.relations(), sink.is_wide)
        script.sinks[name] = replace(sink, query=query, second=sink.second if query.shape == "copy" else None)

    def change_sink_column(self, script: Script) -> None:
        (name, sink), column = self._sink(script), self.rng.choice(VALUES)
        values = tuple(value for value in VALUES if (value in sink.values) != (value == column))
        script.sinks[name] = replace(sink, values=values)

    def change_key(self, script: Script) -> None:
        name, sink = self._sink(script)
        if sink.key and not sink.is_wide:
            script.sinks[name] = replace(sink, key="k,j" if sink.key == "k" else "k")

    def change_target(self, script: Script) -> None:
        name, sink = self._sink(script)
        script.sinks[name] = replace(sink, target=self._target())

    def rename_sink(self, script: Script) -> None:
        """The target stays, and sometimes the query changes too."""
        if free := [name for name in SINKS if name not in script.sinks]:
            sink = script.sinks.pop(self._sink(script)[0])
            if not sink.second and self.rng.random() < 0.5:
                sink = replace(sink, query=sink.query.edited(self.rng, script.relations(), sink.is_wide))
            script.sinks[free[0]] = sink

    def change_second_insert(self, script: Script) -> None:
        name, sink = self._sink(script)
        if sink.second and self.rng.random() < 0.6:
            script.sinks[name] = replace(sink, query=self.rng.choice([sink.query, sink.second]), second=None)
        elif sink.query.shape == "copy":
            second = replace(Query.generate(self.rng, script.relations(), may_be_wide=False), shape="copy")
            script.sinks[name] = replace(sink, second=second)

    def add_view(self, script: Script) -> None:
        """Up to two sinks start to read it."""
        if free := [name for name in VIEWS if name not in script.views]:
            script.views[free[0]] = Query.generate(self.rng, script.relations(free[0]), may_be_wide=False)
            for name, sink in [self._sink(script) for _ in range(self.rng.randint(0, 2))]:
                script.sinks[name] = replace(sink, query=replace(sink.query, left=free[0]))

    def remove_view(self, script: Script) -> None:
        script.views.pop(self.rng.choice(VIEWS), None)

    def change_view(self, script: Script) -> None:
        if query := script.views.get(name := self.rng.choice(VIEWS)):
            script.views[name] = query.edited(self.rng, script.relations(name), may_be_wide=False)

    def change_declared_column(self, script: Script) -> None:
        script.spare[self.rng.choice(TABLES)] = [name for name in [*NUMBERS, "z", "s"] if self.rng.random() < 0.5]

    def change_declared_types(self, script: Script) -> None:
        script.narrow_tables ^= {self.rng.choice(TABLES)}

    def reorder(self, script: Script) -> None:
        script.reversed_tables ^= {self.rng.choice(TABLES)}
        script.sinks = dict(reversed(script.sinks.items()))

    def _sink(self, script: Script) -> tuple[str, Sink]:
        return self.rng.choice(list(script.sinks.items()))

    def _target(self) -> str:
        self._targets += 1
        return f"t{self._targets}"
