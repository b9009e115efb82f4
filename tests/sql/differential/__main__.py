"""Compares `proffer stream try` with DuckDB on seeded queries and rows.

Each query runs on the tables, and again on views of them. The run fails if a query gives a wrong row, or if more than a
tenth of the queries are refused or skipped.
"""

import argparse
import itertools
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from pathlib import Path

from .trial import MODES, Settings, Verdict, run

# The modes of consecutive seeds. `long` takes as long as the others together.
ROTATION = ["end", "changes", "live", "time", "restart"] * 4 + ["long"]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="differential", description=__doc__)
    parser.add_argument("program", help="path of the `proffer` command")
    parser.add_argument("--queries", type=int, default=500, help="minimum number of queries to run")
    parser.add_argument("--seed", type=int, default=0, help="first seed")
    parser.add_argument("--mode", choices=MODES, help="run only this mode")
    parser.add_argument("--jobs", type=int, default=3, help="seeds that run at once")
    parser.add_argument("--timeout", type=float, default=120, help="seconds to wait for the rows of a job")
    parser.add_argument("--keep", type=Path, help="directory for script and input of each query that is not right")
    return parser.parse_args()


def verdicts(options: argparse.Namespace) -> Iterator[Verdict]:
    """Runs seeds in order until enough queries have a verdict."""
    settings = Settings(options.program, options.timeout, options.keep)
    seeds, finished = itertools.count(options.seed), 0
    running: set[Future[list[Verdict]]] = set()
    with ProcessPoolExecutor(options.jobs) as pool:
        while running or finished < options.queries:
            while len(running) < options.jobs and finished < options.queries:
                seed = next(seeds)
                running.add(pool.submit(run, settings, options.mode or ROTATION[seed % len(ROTATION)], seed))
            done, running = wait(running, return_when=FIRST_COMPLETED)
            for future in done:
                finished += len(future.result())
                yield from future.result()


def main() -> int:
    counts: Counter[str] = Counter()
    for outcome, query, reason in verdicts(arguments()):
        counts[outcome] += 1
        if outcome != "right":
            print(f"{outcome} {query}: {reason[:400]}", flush=True)
    print(", ".join(f"{counts[outcome]} {outcome}" for outcome in ("right", "wrong", "refused", "skipped")))
    return int(counts["wrong"] > 0 or counts["right"] < 0.9 * counts.total())


if __name__ == "__main__":
    sys.exit(main())
