"""Queries of the Git repository."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def git(*arguments: str) -> str | None:
    """Returns the output of a Git command, or `None` if it fails, as it does in an unpacked archive."""
    result = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, errors="replace", check=False)
    return result.stdout.removesuffix("\n") if result.returncode == 0 else None


def head() -> str | None:
    return git("rev-parse", "--verify", "HEAD")


def merge_base(revision: str) -> str | None:
    return git("merge-base", "--end-of-options", revision, "HEAD")


def commit_number() -> int:
    """Returns a number that grows by one with each commit. A shallow clone cannot count, and uses the commit's hash."""
    if git("rev-parse", "--is-shallow-repository") == "true":
        return int(head() or "0", 16)
    return int(git("rev-list", "--count", "HEAD") or 0)


def changed_paths(base: str) -> list[str] | None:
    """Returns the paths in which the working tree differs from a commit. A moved file counts with both names."""
    tracked = git("diff", "--name-only", "--no-renames", "-z", base, "--")
    untracked = git("ls-files", "--others", "--exclude-standard", "-z")
    if tracked is None or untracked is None:
        return None
    return sorted(path for path in (tracked + untracked).split("\0") if path)


def clean_head() -> str | None:
    """Returns the current commit, unless the working tree differs from it."""
    return head() if changed_paths("HEAD") == [] else None


def read_files(*patterns: str) -> dict[str, str]:
    """Returns the text of the matching files of the working tree, by path."""
    listed = git("ls-files", "--cached", "--others", "--exclude-standard", "-z", "--", *patterns) or ""
    return {path: (ROOT / path).read_text(errors="replace") for path in listed.split("\0") if (ROOT / path).is_file()}
