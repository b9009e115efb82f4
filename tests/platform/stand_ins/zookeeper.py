"""A stand-in for the image of ZooKeeper, which is Ubuntu with a JRE. Its `ca-certificates` brings `openssl`."""

from homes import home
from images import JAVA_HOME, PATH, StandIn

HOME = "/apache-zookeeper-3.9.5-bin"

STAND_IN = StandIn(
    package="zookeeper",
    users={"zookeeper": 1000},
    env={"PATH": f"{JAVA_HOME}/bin:{PATH}:{HOME}/bin", "ZOO_CONF_DIR": "/conf", "ZOOCFGDIR": "/conf"},
    workdir=HOME,
    entrypoint=("/docker-entrypoint.sh",),
    tools=("bash", "openssl"),
    java="jre",
    paths=lambda: {f"{HOME}/lib": home("zookeeper") / "lib"},
    directories=dict.fromkeys(("/conf", "/data", "/datalog", "/logs"), "zookeeper"),
)
