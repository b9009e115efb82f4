#!/bin/sh
# The life cycle of a DataNode. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

own_request=$requests/${HOST}_$PORT_DATA

start() {
    [ "$BIND_ADDRESS" != 0.0.0.0 ] || exec ./hdfs datanode
    command -v javac >/dev/null || fail "javac is missing: a DataNode needs a JDK on an agent whose host name is an IP address"
    javac -J-XX:TieredStopAtLevel=1 -proc:none -cp "$HADOOP_HOME/share/hadoop/common/*" -d classes BoundSocketFactory.java
    exec ./hdfs datanode -D hadoop.rpc.socket.factory.class.DatanodeProtocolPB=BoundSocketFactory
}

# Once the DataNode has joined, it stays ready without the NameNode. Otherwise it would stop without the gate.
ready() {
    attribute "$HOST:$PORT_HTTP" service=DataNode,name=DataNodeInfo::BPServiceActorInfo | grep -q ActorState:RUNNING
    [ ! -e joined ] || return 0
    reports=$(attribute "$HOST:$PORT_HTTP" 'service=DataNode,name=DataNodeActivity-*::BlockReportsNumOps')
    [ "$reports" -gt 0 ] || fail "the DataNode has not reported its blocks"
    # This fails in safe mode.
    webhdfs DELETE "$own_request" DELETE
    own_entry LiveNodes | grep -q 'adminState:In Service'
    touch joined
}

# usage: gate DATANODES
gate() {
    state=$(namenode FSNamesystemState FSState)
    [ "$state" = Operational ] || fail "the NameNode is in safe mode"
    # The NameNode counts the replicas of a silent DataNode until it declares it dead, after ten minutes.
    nodes=$(namenode NameNodeInfo LiveNodes)
    silent=$(echo "$nodes" | tr '}' '\n' | grep -v adminState:Decommission | grep -cE 'lastContact:[0-9]{2}') || true
    [ "$silent" = 0 ] || fail "DataNodes without a recent heartbeat: $silent"
    # Clients ask for three replicas, however many DataNodes there are.
    # The NameNode refreshes the first counter every 10 s, and the others every 3 s.
    case $1 in
    1) return ;;
    2) low=$(sleep 11 && namenode FSNamesystem HighestPriorityLowRedundancyReplicatedBlocks) ;;
    *) low=$(sleep 4 && namenode FSNamesystemState LowRedundancyBlocks) ;;
    esac
    pending=$(namenode FSNamesystemState PendingReconstructionBlocks)
    [ $((low + pending)) = 0 ] || fail "under-replicated blocks: $((low + pending))"
}

# Waits until other DataNodes have this one's blocks.
decommission() {
    webhdfs PUT "$own_request" MKDIRS
    # Until the decommission begins, an absent NameNode most likely means that the whole package is being removed.
    retries=10
    while sleep 2; do
        if ! entry=$(own_entry LiveNodes) || ! nodes=$(namenode NameNodeInfo LiveNodes); then
            [ $((retries -= 1)) -ge 0 ] || fail "the NameNode does not answer"
            continue
        fi
        case $entry in
        *adminState:Decommissioned*) return ;;
        *'adminState:Decommission In Progress'*) retries=150 ;;
        *) continue ;;
        esac
        others=$(echo "$nodes" | tr '}' '\n' | grep -c 'adminState:In Service') || fail "no DataNode is left to take the blocks"
        # With fewer DataNodes than replicas, a decommission never completes. Each block must then have one other replica.
        if [ "$others" -lt 3 ] && own_entry DecomNodes | grep -qE 'underReplicatedBlocks:[1-9][0-9]*,decommissionOnlyReplicas:0,'; then
            return
        fi
    done
}

# Fails if a removed DataNode may have the only replica of a block. usage: check DATANODES
check() {
    nodes=$(namenode NameNodeInfo LiveNodes)
    count=$(echo "$nodes" | tr '}' '\n' | grep -c 'adminState:In Service') || true
    [ "$count" = "$1" ] || fail "the NameNode counts $count DataNodes in service, not $1"
    leaving=$(namenode NameNodeInfo DecomNodes)
    case $leaving in *decommissionOnlyReplicas:[1-9]*) fail "a removed DataNode has the only replica of a block" ;; esac
    missing=$(namenode FSNamesystem MissingBlocks)
    [ "$missing" = 0 ] || fail "missing blocks: $missing"
}

# Prints this DataNode's entry in one of the NameNode's lists.
own_entry() {
    namenode NameNodeInfo "$1" | tr '}' '\n' | cut -c 2- | awk -v key="$HOST:$PORT_DATA:" 'index($0, key) == 1' | grep .
}

"$@"
