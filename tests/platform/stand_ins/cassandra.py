"""A stand-in for the official image `cassandra`."""

from homes import home
from images import StandIn

STAND_IN = StandIn(
    package="cassandra",
    users={"cassandra": 999},
    env={"CASSANDRA_HOME": "/opt/cassandra", "CASSANDRA_CONF": "/etc/cassandra"},
    tools=("bash",),
    java="jre",
    paths=lambda: {"/opt/cassandra": home("cassandra")},
    directories={"/etc/cassandra": "cassandra", "/var/lib/cassandra": "cassandra", "/var/log/cassandra": "cassandra"},
)
