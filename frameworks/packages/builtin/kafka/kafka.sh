#!/usr/bin/env bash
# The commands of a Kafka member. They run in its container.
set -euo pipefail
cd "$MESOS_SANDBOX"

# The exit code for "try again later", also of plan.awk.
readonly PENDING=75
readonly JAVA=(java -cp "$KAFKA_HOME/libs/*" -Dlog4j2.configurationFile=log4j2.properties)

fail() {
    echo "$1" >&2
    exit 1
}

# Runs a class of Kafka's tools in a small JVM, because it shares the broker's memory limit.
tool() {
    "${JAVA[@]}" -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog.level=ERROR "$@"
}

admin() {
    tool "org.apache.kafka.tools.$1" --bootstrap-server "$HOST:$PORT_CLIENT" "${@:2}"
}

# Writes server.properties. The first members are the voters of a static quorum, so more brokers never change it.
configure() {
    local all voters roles=broker listeners=PLAINTEXT://$BIND_ADDRESS:$PORT_CLIENT
    local advertised=PLAINTEXT://$HOST:$PORT_CLIENT
    compgen -G "$KAFKA_HOME/libs/kafka_*.jar" >/dev/null || fail "$KAFKA_HOME/libs has no jars of Kafka"
    IFS=, read -ra all <<<"$MEMBERS"
    ((${#all[@]} >= CONTROLLERS)) || fail "$CONTROLLERS controllers need at least as many instances"
    if [[ -s data/controllers && $(<data/controllers) != "$CONTROLLERS" ]]; then
        fail "the volume belongs to a cluster with controllers=$(<data/controllers), not $CONTROLLERS"
    fi
    voters=$(cut -d, -f"1-$CONTROLLERS" <<<"$MEMBERS")
    if ((INSTANCE_INDEX < CONTROLLERS)); then
        roles+=,controller
        listeners+=,CONTROLLER://$BIND_ADDRESS:$PORT_CONTROLLER
        advertised+=,CONTROLLER://$HOST:$PORT_CONTROLLER
    fi
    cat settings.properties - >server.properties <<END
node.id=$INSTANCE_INDEX
process.roles=$roles
listeners=$listeners
advertised.listeners=$advertised
controller.listener.names=CONTROLLER
controller.quorum.voters=$voters
log.dirs=$PWD/data/kafka
END
}

format() {
    tool kafka.tools.StorageTool format --config server.properties --cluster-id="$CLUSTER_ID" --ignore-formatted
    echo "$CONTROLLERS" >data/controllers
}

# usage: serve PROPERTIES
serve() {
    local options
    read -ra options <<<"$JAVA_OPTIONS"
    exec "${JAVA[@]}" -XX:+ExitOnOutOfMemoryError "${options[@]}" kafka.Kafka "$1"
}

# Restores the quorum as a mere controller, and makes the surviving brokers the leaders of all partitions. A quorum that
# returns fences all old brokers in no particular order. If an empty broker had registered by then, Kafka could take it
# for the last one in sync, and the survivors would truncate their logs.
elect-survivors() {
    local controller errors
    sed -E 's/^process.roles=.*/process.roles=controller/; s/^((advertised\.)?listeners=)PLAINTEXT[^,]*,/\1/' \
        server.properties >controller.properties
    serve controller.properties &
    controller=$!
    while sleep 2; do
        kill -0 $controller || fail "the controller exited before the surviving brokers were elected"
        tool org.apache.kafka.tools.MetadataQuorumCommand --bootstrap-server "$BROKERS" describe --status || continue
        # The sessions of the lost brokers expire after 9 s.
        sleep 15
        errors=$(tool org.apache.kafka.tools.LeaderElectionCommand --bootstrap-server "$BROKERS" \
            --election-type unclean --all-topic-partitions 2>&1) && break
        echo "$errors" >&2
        # These partitions have no surviving replica.
        [[ $errors != *EligibleLeadersNotAvailable* ]] || break
    done
    kill $controller
    wait $controller || true
}

start() {
    [[ ! ${QUORUM_LOST:-} ]] || elect-survivors
    serve server.properties
}

# usage: settle BROKERS MODE
# Succeeds if every partition is fully replicated and plan.awk moves none. Otherwise it starts the moves.
settle() {
    local partitions plan
    partitions=$(admin TopicCommand --describe) || fail "failed to describe the topics: $partitions"
    plan=$(awk -v brokers="$1" -v mode="$2" -f plan.awk <<<"$partitions") || return
    [[ $plan ]] || return 0
    echo "$plan" >"reassignment-$2.json"
    admin reassign.ReassignPartitionsCommand --execute --reassignment-json-file "reassignment-$2.json" || return
    return $PENDING
}

# usage: gate BROKERS move|wait
gate() {
    (($1 >= CONTROLLERS)) || fail "$CONTROLLERS controllers need at least as many instances"
    settle "$@"
}

# usage: rebalance BROKERS
rebalance() {
    until settle "${1:?usage: kafka.sh rebalance BROKERS}" balance; do
        (($? == PENDING)) || exit 1
        sleep 5
    done
}

# usage: create-topics NAME[:PARTITIONS]...
create-topics() {
    local topic name partitions
    for topic; do
        IFS=: read -r name partitions <<<"$topic"
        admin TopicCommand --create --if-not-exists --topic="$name" ${partitions:+"--partitions=$partitions"}
    done
}

"$@"
