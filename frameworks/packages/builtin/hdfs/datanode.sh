#!/bin/sh
# The life cycle of a DataNode. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

own_request=$requests/${HOST}_$PORT_DATA

start() {
    [ "$BIND_ADDRESS" != 0.0.0.0 ] || exec ./hdfs datanode
    compile BoundSocketFactory.java "a DataNode on an agent whose host name is an IP address"
    exec ./hdfs datanode -D hadoop.rpc.socket.factory.class.DatanodeProtocolPB=BoundSocketFactory
}

ready() {
    own DataNodeInfo::BPServiceActorInfo | tr '}' '\n' | grep NamenodeHaState:active | grep -qE 'LastHeartbeatResponseTime:[12]?[0-9](,|$)' ||
        fail "the DataNode has no contact with an active NameNode"
    state=$(namenode FSNamesystemState FSState)
    [ "$state" = Operational ] || fail "the NameNode is in safe mode"
    own DataNodeInfo::VolumeInfo | has_room freeSpace || namenode NameNodeInfo LiveNodes | has_room remaining ||
        fail "no DataNode has room for a block"
    [ ! -e joined ] || return 0
    reported
    webhdfs DELETE "$own_request" DELETE >/dev/null
    own_entry LiveNodes | grep -q 'adminState:In Service'
    touch joined
}

reported() {
    reports=$(own 'DataNodeActivity-*::BlockReportsNumOps')
    [ "$reports" -gt 0 ] || fail "the DataNode has not reported its blocks"
}

# Succeeds if any such field on standard input is at least the size of a block. usage: has_room FIELD
has_room() {
    most=$(grep -oE "[{,]$1:[0-9]+" | cut -d : -f 2 | sort -n | tail -n 1)
    [ "${most:-0}" -ge "$(numfmt --from=iec "$BLOCK_SIZE")" ]
}

# Repeats a function until it succeeds. usage: await "FUNCTION ARGUMENTS" SECONDS
await() {
    deadline=$(($(date +%s) + $2))
    # shellcheck disable=SC2086 # $1 is a list of words
    until reason=$(sh datanode.sh $1 2>&1); do
        [ "$(date +%s)" -lt $deadline ] || fail "timed out: $reason"
        sleep 2
    done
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
    [ $((low + pending)) = 0 ] || fail "under-replicated blocks: $((low + pending))$(echo "$nodes" | explain_reservations)"
}

# The NameNode reserves a whole block for each copy to a DataNode, also for one that failed. Reads LiveNodes.
explain_reservations() {
    tr '}' '\n' | sed -nE 's/.*,remaining:([0-9]+),.*blockScheduled:([0-9]+).*/\1 \2/p' | while read -r remaining scheduled; do
        if [ "$scheduled" -gt 1 ] && [ $(((scheduled + 1) * $(numfmt --from=iec "$BLOCK_SIZE"))) -gt "$remaining" ]; then
            echo "; $scheduled reserved blocks fill a DataNode, so new blocks lack a replica: pause the writers, or wait 20 minutes"
            break
        fi
    done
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

# Prints one attribute of a bean of this DataNode. usage: own BEAN::ATTRIBUTE
own() {
    attribute "$own_http" "service=DataNode,name=$1"
}

# Prints this DataNode's entry in one of the NameNode's lists.
own_entry() {
    namenode NameNodeInfo "$1" | tr '}' '\n' | cut -c 2- | awk -v key="$HOST:$PORT_DATA:" 'index($0, key) == 1' | grep .
}

"$@"
