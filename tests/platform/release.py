"""The files of Proffer's Debian package."""

import os
import shutil
import subprocess
from pathlib import Path

from cluster import ROOT, Cluster


def unpack(cluster: Cluster) -> Path:
    """Packages the cluster's program, and returns the unpacked `/usr`, which tasks can read."""
    packages, root = cluster.directory / "packages", cluster.directory / "release"
    command = [str(ROOT / "packaging/build"), "deb", "--binary", str(cluster.program), "--out", str(packages)]
    package = subprocess.check_output(command, env=os.environ | {"DPKG_DEB_COMPRESSOR_TYPE": "none"}, text=True)
    subprocess.run(["dpkg-deb", "--extract", package.strip(), root], check=True)
    shutil.rmtree(packages)
    return root / "usr"
