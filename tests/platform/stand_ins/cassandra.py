"""A stand-in for the official image `cassandra`."""

from pathlib import Path

from homes import home
from images import StandIn

# Native libraries inside the jars load these parts of glibc.
GLIBC = [path for name in ["dl.so.2", "pthread.so.0", "rt.so.1"] for path in Path("/usr/lib").glob(f"*-gnu/lib{name}")]

STAND_IN = StandIn(
    package="cassandra",
    users={"cassandra": 999},
    env={"CASSANDRA_HOME": "/opt/cassandra", "CASSANDRA_CONF": "/etc/cassandra"},
    tools=("bash",),
    java="jre",
    paths=lambda: {"/opt/cassandra": home("cassandra")} | {str(path): path for path in GLIBC},
    directories={"/etc/cassandra": "cassandra", "/var/lib/cassandra": "cassandra", "/var/log/cassandra": "cassandra"},
)
