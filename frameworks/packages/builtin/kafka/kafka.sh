#!/usr/bin/env bash
# The commands of a Kafka member. They run in its container.
set -euo pipefail
# An IPv6 address needs brackets, because each use is followed by a port.
[[ ${BIND_ADDRESS:-} != [0-9a-f:]*:* ]] || BIND_ADDRESS="[$BIND_ADDRESS]"
cd "$MESOS_SANDBOX"

# The exit code for "try again later", also of plan.awk.
readonly PENDING=75
readonly METADATA=data/kafka/__cluster_metadata-0
JAVA=(java -cp "$KAFKA_HOME/libs/*" -Dlog4j2.configurationFile=log4j2.properties)
[[ $PROTOCOL != SASL_* ]] || JAVA+=(-Djava.security.auth.login.config=jaas.conf)

fail() {
    echo "$1" >&2
    exit 1
}

# Runs a class of Kafka's tools in a small JVM, because it shares the broker's memory limit.
tool() {
    "${JAVA[@]}" -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog.level=ERROR "$@"
}

# usage: run TOOL [ARGUMENT]...
# Acts like kafka-TOOL.sh, connected to this broker, or to those in $SERVERS.
run() {
    local class=org.apache.kafka.tools. connection=(--bootstrap-server "${SERVERS:-$HOST:$PORT_CLIENT}")
    [[ $PROTOCOL == PLAINTEXT ]] || connection+=(--command-config client.properties)
    case ${1:-} in
    cluster)
        tool "${class}ClusterTool" "${@:2}" "${connection[@]}"
        return
        ;;
    configs)
        class+=ConfigCommand
        # Its package before Kafka 4.4.
        grep -q "${class//.//}.class" "$KAFKA_HOME"/libs/kafka-tools-*.jar || class=kafka.admin.ConfigCommand
        ;;
    console-consumer) class+=consumer.ConsoleConsumer ;;
    console-producer) class+=ConsoleProducer ;;
    consumer-groups) class+=consumer.group.ConsumerGroupCommand ;;
    features) class+=FeatureCommand ;;
    leader-election) class+=LeaderElectionCommand ;;
    metadata-quorum) class+=MetadataQuorumCommand ;;
    reassign-partitions) class+=reassign.ReassignPartitionsCommand ;;
    topics) class+=TopicCommand ;;
    *) fail "the tools are cluster, configs, console-consumer, console-producer, consumer-groups, features, \
leader-election, metadata-quorum, reassign-partitions and topics" ;;
    esac
    tool "$class" "${connection[@]}" "${@:2}"
}

# Writes server.properties. The first members are the voters of a static quorum, so more brokers never change it.
configure() {
    local all voters roles=broker listeners=$PROTOCOL://$BIND_ADDRESS:$PORT_CLIENT
    local advertised=$PROTOCOL://$HOST:$PORT_CLIENT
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
    ! grep -q '^min.insync.replicas=' settings.properties || : >data/min-insync-replicas-was-set
    cat defaults.properties settings.properties - >server.properties <<END
node.id=$INSTANCE_INDEX
process.roles=$roles
listeners=$listeners
advertised.listeners=$advertised
listener.security.protocol.map=$PROTOCOL:$PROTOCOL,CONTROLLER:$PROTOCOL
inter.broker.listener.name=$PROTOCOL
controller.listener.names=CONTROLLER
controller.quorum.voters=$voters
log.dirs=$PWD/data/kafka
${RACK:+broker.rack=$RACK}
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
    [[ ! ${PORT_METRICS:-} ]] || options+=("-javaagent:jmx-exporter.jar=$BIND_ADDRESS:$PORT_METRICS:jmx-exporter.yaml")
    exec "${JAVA[@]}" -XX:+ExitOnOutOfMemoryError -XX:InitiatingHeapOccupancyPercent=35 \
        -XX:+ExplicitGCInvokesConcurrent "${options[@]}" kafka.Kafka "$1"
}

# usage: listens HOST PORT
listens() {
    # shellcheck disable=SC2016
    timeout 3 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2" 2>/dev/null
}

# usage: is-recent FILE SECONDS
is-recent() {
    local written now
    written=$(stat -c %Y "$1" 2>/dev/null) || return
    printf -v now '%(%s)T' -1
    ((now - written <= $2))
}

# The active controller appends to the metadata log twice a second, and resigns when it has no majority. So the age of
# the local copy shows the state of the quorum, without a JVM, a login or TLS.
in-quorum() {
    local segments=("$METADATA"/*.log)
    is-recent "${segments[-1]}" 10
}

# A broker sends its heartbeats to an address in $MEMBERS. If the active controller has moved since the broker started,
# the broker is fenced although it still follows the metadata log. The file bridges an election.
reaches-controller() {
    if [[ $(<"$METADATA/quorum-state") =~ \"leaderId\":([0-9]+) && ,$MEMBERS =~ ,${BASH_REMATCH[1]}@([^,]+):([0-9]+) ]]; then
        ! listens "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}" || touch controller-reached
    fi
    is-recent controller-reached 15
}

# A broker opens its port when it has caught up with the metadata log and the controller has unfenced it.
ready() {
    in-quorum || fail "the broker has no contact with a majority of the controllers"
    { : <"/dev/tcp/$HOST/$PORT_CLIENT"; } 2>/dev/null || fail "the broker does not accept clients"
    reaches-controller || fail "the broker cannot reach the active controller"
}

lost-brokers-are-fenced() {
    local endpoints id host port
    endpoints=$(run cluster list-endpoints) || return
    while read -r id host port _; do
        [[ $id == ID ]] || listens "$host" "$port" || return
    done <<<"$endpoints"
}

# Restores the quorum as a mere controller, and makes the surviving brokers the leaders of all partitions. A quorum that
# returns fences all old brokers in no particular order. If an empty broker had registered by then, Kafka could take it
# for the last one in sync, and the survivors would truncate their logs.
elect-survivors() {
    local controller errors attempts=0 SERVERS=$BROKERS
    sed -E 's/^process.roles=.*/process.roles=controller/; s/^((advertised\.)?listeners=)[^,]*,/\1/' \
        server.properties >controller.properties
    serve controller.properties &
    controller=$!
    trap 'kill -KILL $controller; exit 143' TERM
    while sleep 5; do
        kill -0 $controller || fail "the controller exited before the surviving brokers were elected"
        { in-quorum && lost-brokers-are-fenced; } || continue
        errors=$(run leader-election --election-type unclean --all-topic-partitions 2>&1) && break
        echo "$errors" >&2
        # These partitions have no surviving replica, unless its broker is still starting.
        [[ $errors != *EligibleLeadersNotAvailable* ]] || ((++attempts < 6)) || break
    done
    kill $controller
    wait $controller || true
}

# usage: stop PID
# A broker closes its port when the controller has allowed it to shut down. Without a quorum it would wait in vain.
stop() {
    if in-quorum; then
        kill "$1"
        while listens "$HOST" "$PORT_CLIENT" && in-quorum; do sleep 1; done
        listens "$HOST" "$PORT_CLIENT" || return 0
    fi
    echo "killing the broker, because it cannot shut down without a majority of the controllers" >&2
    kill -KILL "$1"
}

start() {
    local broker
    [[ ! ${QUORUM_LOST:-} ]] || elect-survivors
    serve server.properties &
    broker=$!
    trap 'trap "" TERM; stop $broker || true; wait $broker; exit' TERM
    wait $broker
}

# usage: settle BROKERS MODE
# Succeeds if every partition is fully replicated and plan.awk moves none. Otherwise it starts the moves.
settle() {
    local partitions endpoints='' plan
    partitions=$(run topics --describe) || fail "failed to describe the topics: $partitions"
    if [[ ${RACK:-} && $2 != wait ]]; then
        endpoints=$(run cluster list-endpoints --include-fenced-brokers) || fail "failed to list the brokers: $endpoints"
    fi
    plan=$(ENDPOINTS=$endpoints awk -v brokers="$1" -v mode="$2" -f plan.awk <<<"$partitions") || return
    [[ $plan ]] || return 0
    echo "$plan" >"reassignment-$2.json"
    run reassign-partitions --execute --reassignment-json-file "reassignment-$2.json" || return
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

# Kafka copies min.insync.replicas into the cluster's metadata at its first start, and from then on ignores the file.
# A value that was set with Kafka's tools stays, unless the option `settings` has had one.
apply-settings() {
    local configs wanted describe=(configs --describe --all --entity-type brokers --entity-name "$INSTANCE_INDEX")
    [[ -s settings.properties || -e data/min-insync-replicas-was-set ]] || return 0
    configs=$(run "${describe[@]}") || fail "failed to describe the settings: $configs"
    if [[ -e data/min-insync-replicas-was-set ]]; then
        wanted=$(grep '^min.insync.replicas=' server.properties | tail -n 1)
        if [[ $configs != *" $wanted "* ]]; then
            run configs --alter --entity-type brokers --entity-default --add-config "$wanted"
            configs=$(run "${describe[@]}") || fail "failed to describe the settings: $configs"
        fi
        grep -q '^min.insync.replicas=' settings.properties || rm data/min-insync-replicas-was-set
    fi
    awk -f settings.awk - settings.properties <<<"$configs" >&2
}

# usage: create-topics NAME[:PARTITIONS]...
create-topics() {
    local topic name partitions
    for topic; do
        IFS=: read -r name partitions <<<"$topic"
        run topics --create --if-not-exists --topic="$name" ${partitions:+"--partitions=$partitions"}
    done
}

"$@"
