"""The programs under test: other authors' files, and Proffer's Java plug-ins."""

import fcntl
import functools
import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

from cluster import ROOT

# Tasks run as `nobody`, who may be unable to read the clone.
CACHE = Path("/var/tmp/proffer-programs")


def home(name: str) -> Path:
    """Returns the directory that the script `programs/NAME` has filled. A changed script runs again."""
    script = Path(__file__).parent / "programs" / name
    digest = hashlib.sha256(script.read_bytes()).hexdigest()[:12]
    directory = CACHE / f"{name}-{digest}"
    complete = directory / ".complete"
    CACHE.mkdir(mode=0o755, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            subprocess.run([script, directory], stdout=sys.stderr, check=True, umask=0o022)
            complete.touch()
    return directory


@functools.cache
def build(module: str) -> Path:
    """Builds a Maven module, such as `frameworks/spark`, and returns its `target` directory."""
    command = ["mvn", "--batch-mode", "--quiet", "--also-make", f"--projects=../{module}", "package"]
    subprocess.run(command, cwd=ROOT / "frameworks", check=True)
    return ROOT / module / "target"


if __name__ == "__main__":
    for program in sys.argv[1:]:
        print(home(program))
