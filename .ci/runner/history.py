"""Results of earlier runs on this machine, which are kept in the cache."""

import json
import sys
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote

from .repository import git, head

FIX_TRAILER = "Fixes-flaky"
# The reasons for which a stage is still due.
FAILED = "failed"
LEFT_OUT = "left out"


class History:
    """Each record is a file of its own, so that concurrent runs lose none."""

    def __init__(self, cache: Path) -> None:
        self.due = cache / "due"
        self.flaky = cache / "flaky"

    def record_due(self, commit: str, stages: dict[str, str]) -> None:
        """Records the stages that a commit needs and has not passed, each with the reason."""
        _write(self.due / commit, json.dumps(stages))

    def due_at(self, commit: str) -> dict[str, str] | None:
        """Returns `None` if the commit has no record, or a damaged one."""
        with suppress(OSError, TypeError, ValueError):
            return {**json.loads((self.due / commit).read_text())}
        return None

    def record_flaky(self, test: str) -> None:
        _write(self.flaky / quote(test, safe=":"), head() or "")

    def flaky_tests(self) -> list[str]:
        """Returns the tests that needed a retry, except those that a later commit has fixed."""
        records = {
            unquote(path.name): path.read_text(errors="ignore").replace("\0", "") for path in self.flaky.glob("[!.]*")
        }
        return [test for test, commit in records.items() if not _is_fixed(test, commit)]


def _is_fixed(test: str, seen_at: str) -> bool:
    # After a rebase, this clone may lack the commit.
    messages = git("log", "--format=%B", "--ignore-missing", "HEAD", f"^{seen_at}") or ""
    return f"{FIX_TRAILER}: {test}" in messages.splitlines()


def _write(path: Path, text: str) -> None:
    partial = path.with_name(f".{path.name}")
    try:
        path.parent.mkdir(exist_ok=True)
        partial.write_text(text)
        partial.replace(path)
    except OSError as error:
        print(f"failed to write to the cache: {error}", file=sys.stderr)
