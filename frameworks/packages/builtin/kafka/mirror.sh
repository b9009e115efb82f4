#!/usr/bin/env bash
# The commands of MirrorMaker. They run in its container.
set -euo pipefail
cd "$MESOS_SANDBOX"

fail() {
    echo "$1" >&2
    exit 1
}

# usage: cluster source|target
# Prints a cluster's client properties as references to their file, because MirrorMaker stores them in a topic.
cluster() {
    [[ ! -e $1.properties ]] ||
        sed -nE "s|^ *([a-z][a-z0-9]*\.[a-z0-9.]+) *=.*|$1.\1=\${file:$1.properties:\1}|p" "$1.properties"
}

start() {
    local options servers server
    compgen -G "$KAFKA_HOME/libs/connect-mirror-*.jar" >/dev/null || fail "$KAFKA_HOME/libs has no jars of MirrorMaker"
    IFS=, read -ra servers <<<"$(sed -nE 's/^ *bootstrap.servers *= *//p' source.properties)"
    ((${#servers[@]})) || fail "the secret of mirror_source has no bootstrap.servers"
    for server in "${servers[@]}"; do
        [[ ,$TARGET_SERVERS, != *",$server,"* ]] || fail "the secret of mirror_source names this installation"
    done
    {
        cat defaults.properties
        cluster source
        cluster target
        echo "target.bootstrap.servers=$TARGET_SERVERS"
    } >mirror.properties
    read -ra options <<<"$JAVA_OPTIONS"
    exec java -cp "$KAFKA_HOME/libs/*" -Dlog4j2.configurationFile=log4j2.properties -XX:+ExitOnOutOfMemoryError \
        "${options[@]}" org.apache.kafka.connect.mirror.MirrorMaker mirror.properties --clusters target
}

healthy() {
    [[ ! -s failures.log ]] || fail "$(head -n 1 failures.log)"
}

ready() {
    local now
    printf -v now '%(%s)T' -1
    if [[ ! -s refreshes.log ]] || ((now - $(stat -c %Y refreshes.log) > 60)); then
        fail "MirrorMaker has not listed the topics of both clusters in the last minute; its log has the reason"
    fi
}

"$@"
