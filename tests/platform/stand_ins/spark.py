"""The official image of Spark, with only the jars of its core."""

import platform
import re
from pathlib import Path

from homes import home
from images import Source, StandIn

LIBRARIES = Path(f"/usr/lib/{platform.machine()}-linux-gnu")
UNUSED = re.compile("rocksdb|hive|breeze|spire|parquet|kubernetes|scala-compiler|spark-(catalyst|connect|mllib|sql)")


def paths() -> dict[str, Source]:
    spark = home("spark")
    files = (file for part in ("bin", "jars") for file in (spark / part).iterdir() if not UNUSED.search(file.name))
    # The native libraries in Spark's jars link to these.
    libraries = (LIBRARIES / name for name in ("libdl.so.2", "libpthread.so.0", "librt.so.1"))
    found: dict[str, Source] = {f"/opt/spark/{file.relative_to(spark)}": file for file in files}
    return found | {str(library): library for library in libraries}


STAND_IN = StandIn(
    name="spark:4.3.0",
    user="spark",
    users={"spark": 185},
    env={"SPARK_HOME": "/opt/spark"},
    workdir="/opt/spark/work-dir",
    tools=("bash",),
    java="jdk",
    paths=paths,
)
