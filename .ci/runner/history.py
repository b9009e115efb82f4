"""Results of earlier runs on this machine, which are kept in the cache."""

import sys
from pathlib import Path
from urllib.parse import quote, unquote

from .repository import git, head

FIX_TRAILER = "Fixes-flaky"


class History:
    """Each record is a file of its own, so that concurrent runs lose none."""

    def __init__(self, cache: Path) -> None:
        self.passed = cache / "passed"
        self.flaky = cache / "flaky"

    def record_pass(self, commit: str, left_out: list[str]) -> None:
        _write(self.passed / commit, " ".join(left_out))

    def last_pass(self) -> tuple[str, list[str]] | None:
        """Returns the newest commit of this branch that passed, and the stages that its run left out."""
        for commit in (git("rev-list", "HEAD") or "").split():
            if (self.passed / commit).exists():
                return commit, (self.passed / commit).read_text().split()
        return None

    def record_flaky(self, test: str) -> None:
        _write(self.flaky / quote(test, safe=":"), head() or "")

    def flaky_tests(self) -> list[str]:
        """Returns the tests that needed a retry, except those that a later commit has fixed."""
        records = {unquote(path.name): path.read_text() for path in self.flaky.glob("[!.]*")}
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
