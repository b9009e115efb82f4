#!/bin/sh
set -eu
cd "$MESOS_SANDBOX"
home=${ZOOKEEPER_HOME:-$(echo /apache-zookeeper-*-bin)}
if [ -e "$home/zookeeper.jar" ]; then
    # Debian's jar names its dependencies itself.
    classpath=$home/zookeeper.jar:$home/slf4j-simple.jar
elif [ -d "$home/lib" ]; then
    classpath="$home/lib/*"
else
    echo "$home has neither lib nor zookeeper.jar" >&2
    exit 1
fi
set -f
# shellcheck disable=SC2086 # The options are separated by spaces.
exec java -Dlogback.configurationFile=logback.xml -Dzookeeper.jmx.log4j.disable=true $JAVA_OPTIONS -cp "$classpath" \
    org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg
