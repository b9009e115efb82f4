"""Runs stages of checks, and prints a line of counts. docs/contributing/ci.md describes them.

  .ci/run            the linters, the tests, and the stages that the change concerns, within a time budget
  .ci/run changed    only the stages that the change concerns, all of them
  .ci/run STAGE...   only these stages
  .ci/run heavy      the stages with browsers, machines, brokers and long campaigns
  .ci/run all        every stage, without retries, which takes many hours

The change includes uncommitted and untracked files.
"""

import argparse
import fcntl
import math
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

from . import repository
from .config import Config, Stage, load
from .history import History
from .run import Run
from .selection import Base, Selection, find_base, select


def refuse(message: str) -> NoReturn:
    print(message, file=sys.stderr)
    sys.exit(2)


def parse_arguments(config: Config) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        ".ci/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=", ".join(config.stages))
    parser.add_argument("--plan", action="store_true", help="print the selected stages, and run nothing")
    parser.add_argument("--since", metavar="COMMIT", help="take everything after this commit as the change")
    parser.add_argument(
        "--budget", type=float, metavar="MINUTES", help=f"the time budget; {config.budget_minutes} by default"
    )
    arguments = parser.parse_intermixed_args()

    if arguments.budget is not None and arguments.stages:
        refuse("--budget applies only to a run without named stages")
    if arguments.budget is not None and not arguments.budget >= 0:
        refuse("--budget needs a number of minutes that is not negative")
    if arguments.since is not None and arguments.stages not in ([], ["changed"]):
        refuse("--since selects the stages, so name none except `changed`")
    return arguments


def required_stages(config: Config, names: list[str]) -> list[Stage]:
    match names:
        case []:
            return config.stages_that_run("always")
        case ["changed"]:
            return []
        case ["heavy"]:
            return [stage for stage in config.stages.values() if stage.heavy]
        case ["all"]:
            return list(config.stages.values())
    for name in names:
        if name not in config.stages:
            known = " ".join(config.stages)
            refuse(f"unknown stage `{name}`; the stages are: {known}, or `changed`, `heavy` or `all` alone")
    return [stage for stage in config.stages.values() if stage.name in names]


def selected_stages(config: Config, cache: Path, since: str | None) -> Selection:
    """Prints and returns the stages that the change concerns."""
    if since is None:
        base = find_base(History(cache))
    elif commit := repository.merge_base(since):
        base = Base(commit, "from --since")
    else:
        refuse(f"--since: {since!r} is no commit that shares its history with HEAD; a shallow clone may lack it")

    selection = select(config, base)
    print(selection.description)
    for stage, reason in selection.stages.items():
        print(f"  {stage.name:11} {stage.expected_minutes(cache):3g} min  {reason}")
    if not selection.stages:
        print("the change concerns no stage besides `lint` and `test`")
    return selection


@contextmanager
def lock_clone() -> Iterator[None]:
    """Two runs in one clone would overwrite each other's logs and tools."""
    (repository.ROOT / "target").mkdir(exist_ok=True)
    with (repository.ROOT / "target/ci.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            refuse("another .ci/run is running in this clone; wait for it, or use another clone")
        yield


def interrupt(signal_number: int, _frame: object) -> NoReturn:
    print("\ninterrupted; the logs are in target/ci", file=sys.stderr)
    sys.exit(128 + signal_number)


def main() -> int:
    try:
        config = load()
    except (KeyError, TypeError, ValueError) as error:
        refuse(f".ci/stages.toml is invalid: {error}")
    arguments = parse_arguments(config)
    required = required_stages(config, arguments.stages)
    cache = Path(subprocess.check_output([repository.ROOT / ".ci/cache", "directory"], text=True).removesuffix("\n"))

    if required:
        print("stages:", *(stage.name for stage in required))
    selection = Selection("", {})
    if arguments.stages in ([], ["changed"]):
        selection = selected_stages(config, cache, arguments.since)
    required += selection.failed
    optional = [stage for stage in selection.stages if stage not in required]

    budget = math.inf
    if not arguments.stages:
        budget = config.budget_minutes if arguments.budget is None else arguments.budget
        print(f"a selected stage runs if it is expected to finish within {budget:g} minutes of the start")
    if arguments.plan or not (required or optional):
        return 0

    if arguments.stages == ["all"]:
        os.environ["PROFFER_RETRIES"] = "0"
    commit = repository.clean_head()
    run = Run(config, cache, budget)
    with lock_clone():
        run.execute(required, optional)
    run.print_summary()

    if commit and commit == repository.clean_head():
        covers_the_change = arguments.stages in ([], ["changed"], ["all"]) and arguments.since is None
        run.record(commit, selection.failed, covers_the_change)
    return 0 if run.passed else 1


if __name__ == "__main__":
    # The steps have their own sessions and get no signal from the terminal. An exception stops them.
    for stop_signal in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(stop_signal, interrupt)
    try:
        sys.exit(main())
    except BrokenPipeError:
        sys.exit(128 + signal.SIGPIPE)
