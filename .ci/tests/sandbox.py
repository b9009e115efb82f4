"""A temporary repository with the real runner, and stages that take no time."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[1]
STAGES = """
budget_minutes = 55
grace_minutes = 30
rules = [
    { paths = ["*.md"], stages = [] },
    { paths = ["a/*"], stages = ["a"] },
    { paths = ["b/*"], stages = ["b", "c"] },
]

[stages]
lint = { command = 'eval "$LINT"', when = "always", background = true }
test = { command = 'eval "$TEST" && echo 5 passed, 0 failed, 1 skipped', when = "always" }
a = { command = "echo === 2 passed, 9 deselected in 1.00s ===", minutes = 1 }
b = { command = "true", minutes = 1, cache_entry = "tool-*", uncached_minutes = 30 }
c = { command = 'eval "$C"', minutes = 1 }
weekly = { command = "false", when = "named" }
"""


class Sandbox(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.directory / "a clone"
        self.cache = self.directory / "a cache"
        shutil.copytree(CI, self.root / ".ci")
        self.write(".ci/stages.toml", STAGES)
        self.write(".ci/prepare", '#!/bin/sh\neval "$PREPARE"\n')
        self.write(".gitignore", "target\n")
        self.write("Cargo.lock", 'checksum = "1"\n')
        self.git("init", "--initial-branch=main")
        self.commit()

    def write(self, path, text="text"):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def call(self, *command, code=0, **variables):
        """Returns the lines of standard output and standard error."""
        environment = {**os.environ, "GIT_CONFIG_GLOBAL": "/dev/null", "PROFFER_CACHE": str(self.cache), **variables}
        result = subprocess.run(
            command,
            cwd=self.root,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        self.assertEqual(result.returncode, code, result.stdout)
        return result.stdout.splitlines()

    def git(self, *arguments):
        return self.call("git", "-c", "user.name=test", "-c", "user.email=test@example.org", *arguments)

    def commit(self, message="Change"):
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message", message)

    def clone(self):
        self.git("clone", ".", "../second")
        self.root = self.directory / "second"

    def plan(self, *arguments):
        return [line.split()[0] for line in self.call(".ci/run", "--plan", *arguments) if line.startswith("  ")]
