"""A stand-in for the image of Kafka, which is Alpine with bash and a JRE."""

from homes import home
from images import StandIn

STAND_IN = StandIn(
    package="kafka",
    user="appuser",
    users={"appuser": 1000},
    env={"LANG": "en_US.UTF-8"},
    tools=("bash",),
    busybox=True,
    java="jre",
    paths=lambda: {"/opt/kafka/libs": home("kafka") / "libs"},
    directories={"/var/lib/kafka/data": "appuser", "/home/appuser": "appuser"},
)
