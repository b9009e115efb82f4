#!/bin/sh
# The life cycle of a JournalNode and its ZooKeeper server. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

start() {
    mkdir -p data/zookeeper
    echo $((INSTANCE_INDEX + 1)) >data/zookeeper/myid
    { ./hdfs zookeeper conf/zoo.cfg || true; kill $$; } &
    exec ./hdfs journalnode
}

ready() {
    journals "$own_http" >/dev/null || fail "the JournalNode does not answer"
    if [ ! -e "data/journal/$NAMESERVICE/current/VERSION" ]; then
        for peer in $(others "$JOURNAL_HTTP"); do
            journals "$peer" 2>/dev/null | grep -q Formatted:true || continue
            # A JournalNode starts to copy a journal only when a request names it.
            request "http://$own_http/getJournal?jid=$NAMESERVICE&segmentTxId=0" 2>/dev/null || true
            fail "the JournalNode has not copied the journal from its peers"
        done
    fi
    # shellcheck disable=SC2016 # bash expands the variables
    bash -c 'exec 3<>"/dev/tcp/$HOST/$PORT_ZOOKEEPER" && echo srvr >&3 && grep -q ^Mode <&3' || fail "ZooKeeper has no quorum"
    # ZooKeeper does not sync its snapshots, and cannot start if a power cut has emptied them.
    sync data/zookeeper/version-2/snapshot.*
}

# The active NameNode exits without two JournalNodes that write its current log segment. usage: gate ADDRESS...
gate() {
    written=$(metric "$own_http" LastWrittenTxId 2>/dev/null) || written=0
    for peer; do
        [ "$peer" != "$own_http" ] || continue
        batches=$(metric "$peer" BatchesWritten 2>/dev/null) || batches=0
        if [ "$batches" = 0 ] || [ "$(metric "$peer" LastWrittenTxId)" -lt "$written" ]; then
            fail "the active NameNode does not write to the JournalNode $peer yet"
        fi
    done
}

journals() {
    attribute "$1" service=JournalNode,name=JournalNodeInfo::JournalsStatus
}

metric() {
    attribute "$1" "service=JournalNode,name=Journal-$NAMESERVICE::$2"
}

"$@"
