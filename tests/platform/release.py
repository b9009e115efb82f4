"""The files of Proffer's releases."""

import os
import shutil
import subprocess
from pathlib import Path

from cluster import ROOT, Cluster

# Version 0.1.2.
RELEASED = "5898703a"


def released_package(cluster: Cluster, name: str, release: str = RELEASED) -> Path:
    """Returns a directory with a built-in package as a release had it."""
    directory = cluster.directory / f"released-{name}"
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", f"{release}:frameworks/packages/builtin/{name}"], cwd=ROOT)
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return directory


def unpack(cluster: Cluster) -> Path:
    """Packages the cluster's program, and returns the unpacked `/usr`, which tasks can read."""
    packages, root = cluster.directory / "packages", cluster.directory / "release"
    command = [str(ROOT / "packaging/build"), "deb", "--binary", str(cluster.program), "--out", str(packages)]
    package = subprocess.check_output(command, env=os.environ | {"DPKG_DEB_COMPRESSOR_TYPE": "none"}, text=True)
    subprocess.run(["dpkg-deb", "--extract", package.strip(), root], check=True)
    shutil.rmtree(packages)
    return root / "usr"
