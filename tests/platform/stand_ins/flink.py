"""The official image of Flink: eclipse-temurin's JRE, with curl and jemalloc."""

import platform
from pathlib import Path

from homes import home
from images import JAVA_HOME, PATH, StandIn

LIBRARIES = Path(f"/usr/lib/{platform.machine()}-linux-gnu")
# The native libraries in Flink's jars link to the last three.
NEEDED = ("libjemalloc.so.2", "libdl.so.2", "libpthread.so.0", "librt.so.1")

STAND_IN = StandIn(
    package="flink",
    user="flink",
    users={"flink": 9999},
    env={"FLINK_HOME": "/opt/flink", "PATH": f"/opt/flink/bin:{JAVA_HOME}/bin:{PATH}"},
    workdir="/opt/flink",
    tools=("bash", "curl"),
    java="jre",
    paths=lambda: {"/opt/flink": home("flink"), **{str(LIBRARIES / name): LIBRARIES / name for name in NEEDED}},
)
