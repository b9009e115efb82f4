"""Seeded queries without event time: joins, subqueries, groups, set operations and OVER."""

import random
from typing import NamedTuple

from .data import STREAMS, TABLES
from .expressions import Expressions, Term, columns_of


class Relation(NamedTuple):
    text: str
    columns: list[Term]


class Queries(Expressions):
    """With `unbounded`, leaves out what depends on the order of arrival."""

    def __init__(self, rng: random.Random, *, unbounded: bool) -> None:
        super().__init__(rng)
        self.unbounded = unbounded
        self.names = 0

    def name(self, letter: str) -> str:
        self.names += 1
        return f"{letter}{self.names}"

    def table(self, names: list[str]) -> Relation:
        name, alias = self.rng.choice(names), self.name("t")
        columns = columns_of(alias)
        if self.unbounded and name in TABLES:
            # A stream that is joined with a table by its key sees the row that the table has at that time.
            columns[0] = Term(f"({alias}.id + 0)", "int")
        return Relation(f"{name} AS {alias}", columns)

    def source(self, depth: int) -> Relation:
        if depth <= 0 or self.chance(0.4):
            return self.table(STREAMS + TABLES)
        if self.chance(0.25):
            return self.common_columns(depth)
        query, alias = self.query(depth - 1), self.name("t")
        exact = [Term(f"{alias}.{name}", kind) for name, kind in query.columns if kind != "inexact"]
        return Relation(f"({query.text}) AS {alias}", exact)

    def common_columns(self, depth: int) -> Relation:
        """Returns a chain of joins with USING or NATURAL, whose columns are named by position.

        DuckDB does not put the common columns first, so it gets them listed in the order of the standard.
        """
        rng = self.rng
        keys = [Term(self.name("x"), kind) for kind in ["int", rng.choice(["int", "txt", "dec"])][: rng.randint(1, 2)]]
        text, star, sides = "", list[Term](), dict[str, list[Term]]()
        for _ in range(rng.choice([2, 2, 3])):
            rows, alias = self.source(depth - 1), self.name("t")
            own = rng.sample([*keys, Term(self.name("x"), rng.choice(rows.columns).kind)], len(keys) + 1)
            listed = ", ".join(f"{self.expression(rows.columns, kind, 0)} AS {name}" for name, kind in own)
            side = f"(SELECT {listed} FROM {rows.text}) AS {alias}"
            if sides:
                join = rng.choice(["", "LEFT ", "RIGHT ", "FULL "]) + "JOIN"
                if self.chance(0.4):
                    side, common = f" NATURAL {join} {side}", [column for column in star if column in keys]
                else:
                    common = rng.sample(keys, len(keys))
                    side = f" {join} {side} USING ({', '.join(key.text for key in common)})"
                star = common + [column for column in star + own if column not in keys]
            text, star, sides[alias] = text + side, star or own, own
        stars = {"*": star} | {f"{t}.*": [Term(f"{t}.{name}", kind) for name, kind in own] for t, own in sides.items()}
        chosen = rng.choice([["*"], rng.sample(list(stars), 2)])
        items, alias = [item for name in chosen for item in stars[name]], self.name("t")
        names = [self.name("x") for _ in items]
        listed = f"«{', '.join(chosen)}»‹{', '.join(item.text for item in items)}›"
        columns = [Term(f"{alias}.{name}", item.kind) for name, item in zip(names, items, strict=True)]
        return Relation(f"(SELECT {listed} FROM {text}) AS {alias} ({', '.join(names)})", columns)

    def pair(self, left: list[Term], right: list[Term]) -> tuple[str, str]:
        """Returns a column of each side, both of one kind. Every relation has an integer."""
        for kind in [self.rng.choice(["int", "int", "int", "txt", "dec", "dbl", "ts"]), "int"]:
            one, other = self.column(left, kind), self.column(right, kind)
            if one and other:
                return one, other
        raise AssertionError("a relation has no integer")

    def comparison(self, left: list[Term], right: list[Term], *operators: str) -> str:
        return f" {self.rng.choice(operators)} ".join(self.pair(left, right))

    def join_condition(self, left: list[Term], right: list[Term]) -> str:
        equality = self.comparison(left, right, *["="] * 7, "IS NOT DISTINCT FROM")
        sides = [left, right, left + right]
        one, other = (self.condition(self.rng.choice(sides)) for _ in range(2))
        forms = [equality] * 5 + [f"({equality}) AND {one}"] * 4
        return self.rng.choice([*forms, f"((({equality}) AND {one}) OR (({equality}) AND {other}))"])

    def joins(self, depth: int) -> tuple[Relation, list[str]]:
        """Returns what follows FROM, and conditions for WHERE."""
        text, columns = self.source(depth)
        if self.chance(0.06):
            # The first two share no condition.
            second, third = self.source(depth - 1), self.source(depth - 1)
            conditions = [self.join_condition(side, third.columns) for side in (columns, second.columns)]
            return Relation(
                f"{text}, {second.text}, {third.text}", columns + second.columns + third.columns
            ), conditions
        for _ in range(self.rng.choice([0, 0, 0, 1, 1, 2])):
            if self.chance(0.12):
                other = self.table(TABLES)
                equalities = " OR ".join(self.comparison(columns, other.columns, "=") for _ in range(2))
                condition = self.rng.choice([self.comparison(columns, other.columns, "<", ">=", "<>"), equalities])
            else:
                other = self.source(depth - 1)
                condition = self.join_condition(columns, other.columns)
            text += f" {self.rng.choice(['', 'LEFT ', 'LEFT ', 'RIGHT ', 'FULL '])}JOIN {other.text} ON {condition}"
            columns = columns + other.columns
        return Relation(text, columns), []

    def subquery_rows(self, outer: list[Term], depth: int) -> Relation:
        """Returns FROM and WHERE of a subquery, which may refer to the outer columns."""
        text, columns = self.source(depth - 1)
        equality = self.comparison(columns, outer, "=")
        inequality = self.comparison(columns, outer, "<", "<=", ">", "<>")
        conditions = self.rng.choice([[], [], [equality], [equality], [equality], [inequality], [equality, inequality]])
        conditions += [self.condition(columns)] * self.chance(0.4)
        return Relation(f"FROM {text}{where(conditions)}", columns)

    def predicate(self, outer: list[Term], depth: int) -> str:
        """Returns a condition with a subquery."""
        rows, columns = self.subquery_rows(outer, depth)
        value, inner = self.pair(outer, columns)
        text = self.rng.choice(
            [
                f"{value} IN (SELECT {inner} {rows})",
                f"{value} NOT IN (SELECT {inner} {rows})",
                f"EXISTS (SELECT 1 {rows})",
                f"NOT EXISTS (SELECT 1 {rows})",
                f"{value} >= (SELECT MIN({inner}) {rows})",
                f"(SELECT COUNT(*) {rows}) < 2",
                f"{value} {self.rng.choice(['< ANY', '>= ALL', '<> ALL'])} (SELECT {inner} {rows})",
            ]
        )
        return self.rng.choice([f"({text})"] * 4 + [f"(({text}) OR {self.condition(outer)})", f"(({text}) IS NULL)"])

    def scalar(self, outer: list[Term], depth: int) -> Term:
        """Returns a subquery that is a value."""
        rows, columns = self.subquery_rows(outer, depth)
        # An aggregate of constants alone would belong to the outer query in some engines.
        value = self.rng.choice(columns)
        text, kind = self.rng.choice(
            [
                Term(f"COUNT({value.text}) + 1", "int"),
                Term(f"COALESCE(SUM({self.column(columns, 'int')}), 0)", "int"),
                Term("COUNT(*) > 0", "bool"),
                self.aggregate(columns),
                self.aggregate(columns),
            ]
        )
        return self.rng.choice(
            [
                *[Term(f"(SELECT {text} {rows})", kind)] * 4,
                Term(f"(SELECT {text} {rows} HAVING COUNT(*) <> 1)", kind),
                Term(f"(SELECT {value.text} {rows} ORDER BY 1 LIMIT 1)", value.kind),
                Term(self.predicate(outer, depth), "bool"),
            ]
        )

    def rows(self, depth: int) -> Relation:
        """Returns FROM and WHERE."""
        (text, columns), conditions = self.joins(depth)
        if self.chance(0.35):
            conditions.append(self.expression(columns, "bool"))
        if self.chance(0.2):
            conditions.append(self.predicate(columns, depth))
        return Relation(f"FROM {text}{where(conditions)}", columns)

    def select(self, items: list[Term], rest: str, keyword: str = "SELECT") -> Relation:
        columns = [Term(self.name("x"), item.kind) for item in items]
        listed = ", ".join(f"{item.text} AS {column.text}" for item, column in zip(items, columns, strict=True))
        return Relation(f"{keyword} {listed} {rest}", columns)

    def items(self, columns: list[Term], kinds: list[str]) -> list[Term]:
        return [Term(self.expression(columns, kind), kind) for kind in kinds]

    def order(self, columns: list[Term]) -> str:
        directions = ["", "", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
        return ", ".join(name + self.rng.choice(directions) for name, _ in self.rng.sample(columns, len(columns)))

    def query(self, depth: int) -> Relation:
        rows = self.rows(depth)
        kinds = ["int", *self.rng.choices(["int", "txt", "dec", "dbl", "bool", "ts"], k=self.rng.randint(0, 3))]
        items = self.items(rows.columns, kinds)
        shapes = ["plain", "plain", "distinct", "group", "group", "group", "top", "limit", "set", "scalar"]
        match self.rng.choice([*shapes, "over", "over"]):
            case "plain":
                return self.select(items, rows.text)
            case "distinct":
                return self.select(items, rows.text, "SELECT DISTINCT")
            case "group":
                return self.grouped(rows)
            case "scalar":
                return self.select([*items, self.scalar(rows.columns, depth)], rows.text)
            case "set":
                one, others = self.select(items[:2], rows.text), self.rows(depth - 1)
                other = self.select(self.items(others.columns, kinds[:2]), others.text)
                operator = self.rng.choice(["UNION", "EXCEPT", "INTERSECT"]) + self.rng.choice(["", " ALL"])
                return Relation(f"{one.text} {operator} {other.text}", one.columns)
            # The rest orders rows by all columns. Equal rows cannot be told apart, so there is one right result.
            case "limit":
                text, columns = self.select(items, rows.text)
                limit = f"LIMIT {self.rng.randint(1, 5)}{self.rng.choice(['', '', ' OFFSET 2'])}"
                return Relation(f"{text} ORDER BY {self.order(columns)} {limit}", columns)
            case "top":
                return self.top(self.select(items, rows.text))
            case _:
                return self.over(self.select(items, rows.text))

    def grouped(self, rows: Relation) -> Relation:
        text, columns = rows
        keys = self.rng.sample(columns, min(len(columns), self.rng.choice([0, 1, 1, 2])))
        items = [*keys, Term("COUNT(*)", "int"), *(self.aggregate(columns) for _ in range(self.rng.randint(1, 3)))]
        listed = ", ".join(key.text for key in keys)
        if keys and self.chance(0.25):
            text += f" GROUP BY {self.rng.choice(['ROLLUP', 'CUBE'])} ({listed})"
            items += [Term(f"GROUPING({listed})", "int")] * self.chance(0.3)
        elif keys:
            text += f" GROUP BY {listed}"
        if self.chance(0.3):
            sum_ = f"SUM({self.column(columns, 'int')}) > 0"
            text += f" HAVING {self.rng.choice(['COUNT(*) > 1', 'COUNT(*) < 3', sum_])}"
        if not keys and self.chance(0.2):
            text += " LIMIT 100"
        if self.chance(0.1):
            items.append(Term("RANK() OVER (ORDER BY COUNT(*) DESC)", "int"))
        return self.select(items, text)

    def partition(self, columns: list[Term]) -> str:
        return self.rng.choice(["", f"PARTITION BY {self.rng.choice(columns).text} "])

    def top(self, inner: Relation) -> Relation:
        function = self.rng.choice(["ROW_NUMBER", "ROW_NUMBER", "RANK", "DENSE_RANK"])
        order = self.order(inner.columns if function == "ROW_NUMBER" else inner.columns[:2])
        number = f"{function}() OVER ({self.partition(inner.columns)}ORDER BY {order})"
        bound = self.rng.choice(["= 1", "<= 2", "< 4", "<= 1", "= 2", "> 1"])
        rows = f"FROM ({inner.text}) AS {self.name('t')}"
        if self.chance(0.4):
            return self.select(inner.columns, f"{rows} QUALIFY {number} {bound}")
        place = Term(self.name("x"), "int")
        numbered = f"FROM (SELECT *, {number} AS {place.text} {rows}) AS {self.name('t')}"
        return self.select(inner.columns + [place] * self.chance(0.5), f"{numbered} WHERE {place.text} {bound}")

    def over(self, inner: Relation) -> Relation:
        columns = inner.columns
        partition = self.partition(columns)
        total, ties = f"{partition}ORDER BY {self.order(columns)}", f"{partition}ORDER BY {self.order(columns[:1])}"
        aggregate, value = self.aggregate(columns, over=True), self.rng.choice(columns)
        bounds = ["UNBOUNDED PRECEDING", "3 PRECEDING", "1 PRECEDING", "CURRENT ROW", "1 FOLLOWING", "2 FOLLOWING"]
        start = self.rng.randrange(len(bounds))
        frame = f"BETWEEN {bounds[start]} AND {self.rng.choice([*bounds[max(start, 1) :], 'UNBOUNDED FOLLOWING'])}"
        pick = self.rng.choice(["FIRST_VALUE", "LAST_VALUE"])
        calls = [
            Term(f"{self.rng.choice(['RANK', 'DENSE_RANK'])}() OVER ({ties})", "int"),
            Term(f"NTILE(3) OVER ({total})", "int"),
            Term(f"{aggregate.text} OVER ({ties})", aggregate.kind),
            Term(f"{aggregate.text} OVER ({partition})", aggregate.kind),
            Term(f"{aggregate.text} OVER ({total} ROWS {frame})", aggregate.kind),
            Term(f"{aggregate.text} OVER ({ties} RANGE {frame})", aggregate.kind),
            Term(f"{pick}({value.text}) OVER ({total} ROWS {frame})", value.kind),
            Term(
                f"{self.rng.choice(['LAG', 'LEAD'])}({value.text}, {self.rng.randint(1, 2)}) OVER ({total})", value.kind
            ),
        ]
        return self.select([*columns, self.rng.choice(calls)], f"FROM ({inner.text}) AS {self.name('t')}")


def where(conditions: list[str]) -> str:
    return f" WHERE {' AND '.join(f'({condition})' for condition in conditions)}" if conditions else ""
