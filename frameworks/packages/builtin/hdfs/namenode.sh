#!/bin/sh
# The life cycle of a NameNode. The argument names one of the functions.
#
# A new namespace is prepared in data/formatting and then renamed, so data/name is either complete or absent.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

: "${NAMESERVICE:=}" "${SECOND_NAME_DIR:=}"
peer=$(others "$NAMENODE_HTTP")
# In a name directory, this file means that the JournalNodes have the edit log.
journaled=journaled

start() {
    touch excluded
    while [ ! -e data/name ]; do
        create_namespace
    done
    rm -f waiting
    follow_decommission_requests &
    if [ -n "$NAMESERVICE" ]; then
        run_with_failover
    else
        [ ! -e "data/name/$journaled" ] || fail "this namespace has its edit log in JournalNodes: set the option ha=true"
        [ -z "$SECOND_NAME_DIR" ] || fill_second_name_dir
        exec ./hdfs namenode
    fi
}

# Creates data/name, or reports why it cannot.
create_namespace() {
    rm -rf data/formatting
    formatting=dfs.namenode.name.dir=file://$PWD/data/formatting
    if [ -n "$peer" ] && ha_state "$peer" >/dev/null && uses_journal "$peer"; then
        ./hdfs namenode -D "$formatting" -bootstrapStandby -nonInteractive || { pause "failed to copy the namespace from $peer" && return; }
        touch "data/formatting/$journaled"
    elif [ -n "$SECOND_NAME_DIR" ] && [ -e "$SECOND_NAME_DIR/current/VERSION" ]; then
        if [ "$DATANODE_VOLUMES" = 0 ]; then
            pause "second_name_dir has a namespace, but no DataNode has a volume. To start without files, delete its subdirectory $installation"
            return
        fi
        mkdir data/formatting
        cp -R "$SECOND_NAME_DIR/current" data/formatting
    elif [ "$DATANODE_VOLUMES" = 0 ] && [ "$INSTANCE_INDEX" = 0 ]; then
        ./hdfs namenode -D "$formatting" ${NAMESERVICE:+-D dfs.namenode.shared.edits.dir=} -format -nonInteractive
    else
        start_over="\`proffer package remove $installation --destroy-data\`, install it again, and restore a backup"
        if [ -n "$NAMESERVICE" ]; then
            pause "it has no namespace, and waits to copy that of the other NameNode. If both are lost, run $start_over"
        else
            pause "it has no namespace, and formats none because DataNodes have data. Run \`proffer package run $installation recover\`, or else $start_over"
        fi
        return
    fi
    sync -f data/formatting
    mv data/formatting data/name
}

# Leaves a reason for the readiness check.
pause() {
    [ "$*" = "$(cat waiting 2>/dev/null)" ] || echo "$*" | tee waiting >&2
    sleep 3
}

uses_journal() {
    request "http://$1/conf?name=dfs.namenode.shared.edits.dir" 2>/dev/null | grep -q qjournal
}

journalnodes_answer() {
    case $JOURNAL_HTTP in *,*,*) ;; *) return 1 ;; esac
    for journalnode in $(others "$JOURNAL_HTTP"); do
        attribute "$journalnode" service=JournalNode,name=JournalNodeInfo::JournalsStatus >/dev/null 2>&1 || return 1
    done
}

# Hadoop would use an empty or outdated directory, but complete it only at the next checkpoint.
fill_second_name_dir() {
    if [ -e "$SECOND_NAME_DIR/current/VERSION" ]; then
        grep -qxF "$(grep ^clusterID= data/name/current/VERSION)" "$SECOND_NAME_DIR/current/VERSION" ||
            fail "the subdirectory $installation of second_name_dir has another namespace"
        [ "$(cat "$SECOND_NAME_DIR/current/seen_txid")" -lt "$(cat data/name/current/seen_txid)" ] || return 0
    fi
    rm -rf "$SECOND_NAME_DIR.partial"
    mkdir "$SECOND_NAME_DIR.partial"
    cp -R data/name/current "$SECOND_NAME_DIR.partial"
    sync -f "$SECOND_NAME_DIR.partial"
    rm -rf "$SECOND_NAME_DIR"
    mv "$SECOND_NAME_DIR.partial" "$SECOND_NAME_DIR"
}

run_with_failover() {
    # Hadoop would take a single JournalNode for a quorum.
    case $JOURNAL_RPC in *,*) ;; *) fail "fewer than two JournalNodes are placed" ;; esac
    if [ ! -e "data/name/$journaled" ]; then
        until journalnodes_answer; do
            pause "it needs all three JournalNodes to create the journal"
        done
        rm -f waiting
        ./hdfs namenode -initializeSharedEdits -force
        touch "data/name/$journaled"
        sync -f data/name
    fi
    control_failover &
    controller=$!
    fail_back &
    ./hdfs namenode &
    server=$!
    trap 'kill $server 2>/dev/null || true' TERM
    status=0
    wait $server || status=$?
    while kill -0 $server 2>/dev/null; do
        wait $server || status=$?
    done
    # The controller gives up its lock when it notices the exit. Otherwise the standby would wait for the session's timeout.
    sleep 3
    kill -KILL $controller "$(cat zkfc.pid)" 2>/dev/null || true
    exit $status
}

# Runs the failover controller, which exits when ZooKeeper has no quorum.
control_failover() {
    trap '' TERM
    while :; do
        # A controller refuses to become active if the last active NameNode has had another address.
        if [ -z "$peer" ] || [ "$(ha_state "$peer")" != active ]; then
            ./hdfs zkcli -server "$ZOOKEEPER" delete "/hadoop-ha/$NAMESERVICE/ActiveBreadCrumb" >/dev/null 2>&1 || true
        fi
        status=0
        ./hdfs zkfc &
        echo $! >zkfc.pid
        wait $! || status=$?
        # With this exit code, the directory in ZooKeeper is missing.
        if [ $status != 3 ] || ! ./hdfs zkfc -formatZK -nonInteractive; then
            sleep 3
        fi
    done
}

# Running clients do not know the address of a new peer, so this NameNode becomes active again after its restart.
fail_back() {
    [ -n "$peer" ] || return 0
    while has_new_peer && [ "$(ha_state "$own_http")" != active ]; do
        if [ "$(ha_state "$peer")" = active ] && ha_state "$own_http" >/dev/null && (can_take_over "$own_http" "$peer") 2>/dev/null; then
            ./hdfs haadmin -failover "nn$((1 - INSTANCE_INDEX))" "nn$INSTANCE_INDEX" || true
        fi
        sleep 2
    done
    echo "$peer" >data/peer
}

has_new_peer() {
    [ -n "$peer" ] && [ -e data/peer ] && [ "$(cat data/peer)" != "$peer" ]
}

# Only a local file can exclude a DataNode, so this copies the requests from HDFS into that file.
follow_decommission_requests() {
    applied=
    while sleep 5; do
        listing=$(webhdfs GET "$requests" LISTSTATUS 2>/dev/null) || continue
        wanted=$(echo "$listing" | tr , '\n' | sed -n 's/.*"pathSuffix":"\(.*\)_\([0-9]*\)".*/\1:\2/p')
        [ "$wanted" != "$applied" ] || continue
        echo "$wanted" >excluded
        if ./hdfs dfsadmin -fs "hdfs://$HOST:$PORT_RPC" -refreshNodes; then
            applied=$wanted
        else
            applied=unknown
        fi
    done
}

ready() {
    if [ -e waiting ]; then
        # In a conversion, the single NameNode restarts only once its future standby is ready.
        if [ -n "$peer" ] && ha_state "$peer" >/dev/null && ! uses_journal "$peer" && journalnodes_answer; then
            return
        fi
        fail "$(cat waiting)"
    fi
    ha_state "$own_http" >/dev/null || fail "the NameNode has not started"
    [ -n "$NAMESERVICE" ] || return 0
    # shellcheck disable=SC2016 # bash expands the variables
    bash -c ': <>"/dev/tcp/$HOST/$PORT_ZKFC"' 2>/dev/null || fail "the failover controller is not running"
    ! has_new_peer || fail "it has not taken over from the new NameNode yet"
}

# usage: gate ADDRESSES
gate() {
    can_take_over "$(others "$1")" "$own_http"
}

# Fails if a failover would interrupt writes. usage: can_take_over STANDBY ACTIVE
can_take_over() {
    [ "$(ha_state "$2")" = active ] && [ "$(state "$2" FSState)" = Operational ] || return 0
    [ "$(state "$1" FSState)" = Operational ] || fail "the standby NameNode is in safe mode"
    expected=$(responsive_datanodes "$2") && known=$(responsive_datanodes "$1") || exit
    [ "$known" -ge "$expected" ] || fail "$known of $expected DataNodes report to the standby NameNode"
}

responsive_datanodes() {
    nodes=$(attribute "$1" service=NameNode,name=NameNodeInfo::LiveNodes) || return
    echo "$nodes" | tr '}' '\n' | grep -c 'lastContact:[0-9],' || true
}

state() {
    attribute "$1" "service=NameNode,name=FSNamesystemState::$2"
}

# Lets each user create directories, and delete only their own. A reinstall leaves the permissions as they are.
create_directories() {
    ! webhdfs GET "$requests" GETFILESTATUS 2>/dev/null || return 0
    for path in / /tmp /user; do
        webhdfs PUT $path MKDIRS
        webhdfs PUT $path 'SETPERMISSION&permission=1777'
    done
    webhdfs PUT "$requests" MKDIRS
}

"$@"
