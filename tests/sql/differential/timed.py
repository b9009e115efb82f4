"""Seeded queries by event time: windows, interval joins, versioned tables and OVER."""

import random

from .expressions import Expressions, columns_of

LEFT, RIGHT = columns_of("l"), columns_of("r")


def seconds(count: int) -> str:
    return f"INTERVAL '{count}' SECOND"


def floor(size: int) -> str:
    return f"epoch_ms(epoch_ms(ts) / {size * 1000} * {size * 1000})"


class Timed(Expressions):
    """Generates one query, whose windows are all of one kind."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.window = rng.choice(["TUMBLE", "HOP", "CUMULATE", "SESSION"])
        self.size = rng.choice([4, 6, 12])
        self.step = rng.choice([2, self.size // 2])
        self.key = rng.choice(["k", "g", "b"])
        self.join = rng.choice(["", "LEFT ", "RIGHT ", "FULL "]) + "JOIN"
        self.also = rng.choice(["", f" AND {self.condition(LEFT + RIGHT)}"])
        self.where = rng.choice(["", f" WHERE {self.condition(LEFT)}"])

    def query(self) -> str:
        forms = [self.grouped, self.grouped, self.over_groups, self.over_groups, self.interval_join, self.over]
        forms += [self.versions, self.latest, self.joined_windows, self.zoned, self.previous_window]
        if self.window != "SESSION":
            forms += [self.window_join, self.set_operation]
        return self.rng.choice(forms)()

    def windows(self, table: str) -> str:
        """Returns the rows of a table with `window_start` and `window_end`."""
        size, step = seconds(self.size), seconds(self.step)
        if self.window == "TUMBLE":
            plain = f"SELECT *, {floor(self.size)} AS window_start, window_start + {size} AS window_end FROM {table}"
            return f"«TUMBLE({table}, ts, {size})»‹({plain})›"
        if self.window == "SESSION":
            order = f"OVER (PARTITION BY {self.key} ORDER BY ts)"
            starts = f"SELECT *, CASE WHEN ts <= LAG(ts) {order} + {step} THEN 0 ELSE 1 END AS starts FROM {table}"
            plain = (
                f"SELECT *, MIN(ts) OVER w AS window_start, MAX(ts) OVER w + {step} AS window_end "
                f"FROM (SELECT *, SUM(starts) {order} AS session FROM ({starts})) "
                f"WINDOW w AS (PARTITION BY {self.key}, session)"
            )
            rows = self.rng.choice([table, f"TABLE {table} PARTITION BY {self.key}"])
            return f"«SESSION({rows}, ts, {step})»‹({plain})›"
        if self.window == "HOP":
            bounds = f"{floor(self.step)} - i * {step} AS window_start, window_start + {size} AS window_end"
        else:
            bounds = f"{floor(self.size)} AS window_start, window_start + (i + 1) * {step} AS window_end"
        plain = f"SELECT {table}.*, {bounds} FROM {table}, range({self.size // self.step}) AS r(i)"
        return f"«{self.window}({table}, ts, {step}, {size})»‹(FROM ({plain}) WHERE ts < window_end)›"

    def grouped(self) -> str:
        aggregates = ", ".join(f"{self.aggregate(LEFT).text} AS a{place}" for place in range(3))
        # A filter before sessions would split them in Proffer, and not in DuckDB.
        where = "" if self.window == "SESSION" else self.where
        return (
            f"SELECT l.{self.key} AS x, window_start, window_end, COUNT(*) AS c, {aggregates} "
            f"FROM {self.windows('s1')} AS l{where} GROUP BY l.{self.key}, window_start, window_end"
            f"{' HAVING COUNT(*) > 1' * self.chance(0.2)}"
        )

    def previous_window(self) -> str:
        keys = f"{self.key}, window_start, window_end"
        rows = f"SELECT {keys}, «window_time»‹window_end› AS t, COUNT(*) AS c FROM {self.windows('s1')} AS l"
        earlier = f"LAG(c) OVER (PARTITION BY {self.key} ORDER BY t) AS earlier"
        return f"SELECT {keys}, {earlier} FROM ({rows} GROUP BY {keys}«, window_time») AS w"

    def over_groups(self) -> str:
        groups, bounds = f"FROM ({self.grouped()}) AS w", "window_start, window_end"
        bound = self.rng.choice(["window_start", "window_end"])
        number = f"ROW_NUMBER() OVER (PARTITION BY {bounds} ORDER BY c DESC, x)"
        rank = f"{self.rng.choice(['RANK', 'DENSE_RANK'])}() OVER (PARTITION BY {bounds} ORDER BY c DESC)"
        return self.rng.choice(
            [
                f"SELECT x, {bounds} {groups} QUALIFY {rank} <= 2",
                f"SELECT {bounds}, MAX(c) AS most, COUNT(*) AS c {groups} GROUP BY {bounds}",
                f"SELECT {bound}, SUM(c) AS c {groups} GROUP BY {bound}",
                f"SELECT x, window_end, c, LAG(c) OVER (PARTITION BY x ORDER BY window_end) AS earlier {groups}",
                f"SELECT x, {bounds}, p FROM (SELECT *, {number} AS p {groups}) AS v WHERE p <= 2",
                f"SELECT x, {bounds} {groups} QUALIFY {number} = 1",
            ]
        )

    def interval_join(self, join: str = "") -> str:
        rng, lower = self.rng, self.rng.randint(-4, 2)
        near = (
            f"r.ts {rng.choice(['>', '>='])} l.ts {'+' if lower > 0 else '-'} {seconds(abs(lower))} "
            f"AND r.ts {rng.choice(['<', '<='])} l.ts + {seconds(rng.randint(3, 5))}"
        )
        return (
            f"SELECT l.id AS one, r.id AS other, l.ts AS t1, r.ts AS t2 FROM s1 AS l {join or self.join} s2 AS r "
            f"ON l.{self.key} = r.{self.key} AND {near}{self.also}{self.where}"
        )

    def joined_windows(self) -> str:
        """Returns windows over either time of an interval join."""
        time = self.rng.choice(["t1", "t2"])
        pairs = f"(SELECT one, {time} AS ts FROM ({self.interval_join('JOIN')}) AS j)"
        return (
            f"SELECT window_start, COUNT(*) AS c, SUM(one) AS total FROM «TUMBLE({pairs}, ts, {seconds(self.size)})»"
            f"‹(SELECT *, {floor(self.size)} AS window_start FROM {pairs})› AS w GROUP BY window_start"
        )

    def zoned(self) -> str:
        """Returns the hours of a zone, which are those of UTC even when its clocks change."""
        plain = f"SELECT *, {floor(3600)} AS window_start, window_start + {seconds(3600)} AS window_end FROM s1"
        rows = f"«TUMBLE(s1, ts, INTERVAL '1' HOUR, zone => 'Europe/Vienna')»‹({plain})›"
        return f"SELECT window_start, window_end, COUNT(*) AS c FROM {rows} AS l GROUP BY window_start, window_end"

    def window_join(self) -> str:
        keys = ["window_start", "window_end", self.key]
        on = f"ON {' AND '.join(f'l.{key} = r.{key}' for key in keys)}{self.also}"
        condition = self.rng.choice([on, on, f"USING ({', '.join(keys)})"])
        return (
            f"SELECT l.id AS one, r.id AS other, l.window_end AS e1, r.window_start AS s2 "
            f"FROM {self.windows('s1')} AS l {self.join} {self.windows('s2')} AS r {condition}{self.where}"
        )

    def set_operation(self) -> str:
        sides = (f"SELECT {self.key}, window_start, window_end FROM {self.windows(name)} AS l" for name in ("s1", "s2"))
        return self.rng.choice([" EXCEPT ", " INTERSECT ", " UNION ", " EXCEPT ALL "]).join(sides)

    def over(self) -> str:
        rng, size = self.rng, seconds(self.size)
        frames = ["", ", id ROWS 2 PRECEDING", ", id ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING"]
        frames += [f" RANGE BETWEEN {size} PRECEDING AND {end}" for end in ("CURRENT ROW", f"{size} FOLLOWING")]
        window = f"PARTITION BY {self.key} ORDER BY ts"
        total = f"{self.aggregate(LEFT, over=True).text} OVER ({window}{rng.choice(frames)})"
        neighbour = f"{rng.choice(['LAG', 'LEAD'])}(n, {rng.randint(1, 2)}, -5) OVER ({window}, id)"
        return f"SELECT id, {rng.choice([total, total, neighbour])} AS v FROM s1 AS l{self.where}"

    def versions(self) -> str:
        join = self.rng.choice(["JOIN", "LEFT JOIN"])
        return (
            f"SELECT l.id, r.n FROM s1 AS l ‹ASOF ›{join} v1 «FOR SYSTEM_TIME AS OF l.ts »AS r "
            f"ON l.k = r.id‹ AND l.ts >= r.ts›{self.where}"
        )

    def latest(self) -> str:
        # Rows of equal time have equal values here, so there is one right result.
        value = "EXTRACT(SECOND FROM ts)"
        picks = f"«FIRST_VALUE»‹arg_min›({value}‹, ts›) AS a, «LAST_VALUE»‹arg_max›({value}‹, ts›) AS z"
        return f"SELECT {self.key}, {picks} FROM s1 AS l{self.where} GROUP BY {self.key}"
