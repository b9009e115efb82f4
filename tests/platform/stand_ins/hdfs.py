"""A stand-in for apache/hadoop, which adds Hadoop to the JDK of eclipse-temurin on Ubuntu 24.04."""

from homes import home
from images import JAVA_HOME, PATH, StandIn

STAND_IN = StandIn(
    package="hdfs",
    user="hadoop",
    users={"hadoop": 1001},
    env={
        "PATH": f"{JAVA_HOME}/bin:{PATH}:/opt/hadoop/bin",
        "HADOOP_CONF_DIR": "/opt/hadoop/etc/hadoop",
        "HADOOP_LOG_DIR": "/var/log/hadoop",
    },
    workdir="/opt/hadoop",
    tools=("bash", "awk", "curl", "setsid"),
    java="jdk",
    paths=lambda: {"/opt/hadoop": home("hdfs")},
    directories={"/opt/hadoop": "hadoop"},
)
