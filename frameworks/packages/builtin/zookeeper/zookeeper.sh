#!/bin/bash
# The server, its readiness check, and the steps of the actions.
set -euo pipefail
cd "$MESOS_SANDBOX"
database=data/version-2

fail() {
    echo "$*" >&2
    exit 1
}

# Sets `java` to the start of a JVM's command line.
find_java() {
    local home=${ZOOKEEPER_HOME:-$(echo /apache-zookeeper-*-bin)} classpath
    if [ -e "$home/zookeeper.jar" ]; then
        # Debian's jar names most of its dependencies itself.
        classpath=$home/zookeeper.jar:$home/slf4j-simple.jar:$home/netty-codec.jar:$home/netty-resolver.jar
    elif [ -d "$home/lib" ]; then
        classpath="$home/lib/*"
    else
        fail "$home has neither lib nor zookeeper.jar"
    fi
    java=(java -cp "$classpath" -Dlogback.configurationFile=logback.xml)
    [ ! -e jaas.conf ] || java+=(-Djava.security.auth.login.config=jaas.conf)
    read -ra options <<<"$JAVA_OPTIONS"
}

start() {
    trap 'exit 143' TERM
    while [ -e data/restoring ]; do sleep 0.5; done
    find_java
    exec "${java[@]}" -Dzookeeper.jmx.log4j.disable=true "${options[@]}" org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg
}

# Runs one of ZooKeeper's programs in the memory that the server leaves.
tool() {
    find_java
    for option in "${options[@]}"; do
        [[ $option != -Djute.* ]] || java+=("$option")
    done
    "${java[@]}" -Xmx32m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData \
        -Dlog.level=ERROR -Dorg.slf4j.simpleLogger.defaultLogLevel=error "$@"
}

cli() {
    local settings=(-Dzookeeper.fips-mode=false)
    [ ! -e ca.pem ] || settings+=(-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=ca.pem
        -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty)
    tool "${settings[@]}" org.apache.zookeeper.ZooKeeperMain -server "$HOST:$PORT_CLIENT" "$@" </dev/null |
        sed -E '/^(Connecting to .*|WATCHER::|WatchedEvent .*|)$/d'
}

# Prints the server's status. It fails unless the server is part of a quorum.
status() {
    local reply
    if [ -e ca.pem ]; then
        # The exit code also depends on the way in which the server closes the connection.
        reply=$(openssl s_client -quiet -verify_quiet -verify_return_error -CAfile ca.pem -connect "$HOST:$PORT_CLIENT" <<<srvr 2>&1) || true
    else
        reply=$(exec 2>&1 3<>"/dev/tcp/$HOST/$PORT_CLIENT" && echo srvr >&3 && cat <&3) || true
    fi
    [[ $reply =~ Mode:\ (leader|follower) ]] || fail "$INSTANCE is not part of a quorum: $reply"
    echo "$reply"
}

ready() {
    if [ -e data/restoring ]; then
        echo "a restore is unfinished; if it was interrupted, run it again"
        exit 198
    fi
    status >/dev/null
    # A server does not sync its snapshots, and cannot start if a power cut has emptied them.
    sync "$database"/snapshot.*
}

# Prints `ZXID PATH` for the files of a kind, oldest first.
list_files() {
    for path in "$database/$1".*; do
        [[ ! $path =~ \.([0-9a-f]+)(\.gz|\.snappy)?$ ]] || echo "$((16#${BASH_REMATCH[1]})) $path"
    done | sort -n
}

# Fills a directory with links to the files that no longer change, and copies of the others.
# A snapshot contains some changes that were made while it was written, so the logs must be copied after it.
copy_database() {
    local copy=$1 before snapshots zxid path first_log=0 last_log='' found
    before=$(stat -c '%n %s' "$database"/snapshot.*)
    # A crash can leave incomplete snapshots, which a server skips.
    mapfile -t snapshots < <(list_files snapshot | tail -n 3)
    for path in "${snapshots[@]#* }"; do ln -s "$PWD/$path" "$copy"; done
    cp --remove-destination "${snapshots[-1]#* }" "$copy"

    # After this, the server has applied every acknowledged write. Its log may still lag.
    found=$(cli sync /) || true
    [[ $found == *"Sync is OK"* ]] || fail "failed to sync with the leader: $found"
    [[ $(status) =~ Zxid:\ 0x([0-9a-f]+) ]]
    local hex=${BASH_REMATCH[1]}
    local applied=$((16#$hex))

    while read -r zxid path; do
        ((zxid > ${snapshots[0]% *})) || first_log=$zxid
    done < <(list_files log)
    while read -r zxid path; do
        if ((first_log <= zxid && zxid <= applied)); then
            ln -s "$PWD/$path" "$copy"
            last_log=$path
        fi
    done < <(list_files log)
    [ -z "$last_log" ] || cp --remove-destination "$last_log" "$copy"
    cp "$database/acceptedEpoch" "$copy"
    [ "$before" = "$(stat -c '%n %s' "$database"/snapshot.*)" ] || fail "the snapshots changed during the copy"

    found=
    if [ -n "$last_log" ]; then
        found=$(tool org.apache.zookeeper.server.persistence.TxnLogToolkit --dump "$copy/${last_log##*/}" |
            { grep -aoE "^CRC ERROR| zxid 0x$hex " || true; })
    fi
    [[ $found != *CRC* ]] || fail "the copy of $last_log has a damaged record"
    # The first id of an epoch is no transaction.
    [ -n "$found" ] || ((applied <= ${snapshots[-1]% *} || applied % 2 ** 32 == 0)) || fail "transaction 0x$hex is not in the log yet"
}

backup() {
    copy=$(mktemp -d backup.XXXXXX)
    trap 'rm -rf "$copy"' EXIT
    for _ in 1 2 3 4 5; do
        if bash zookeeper.sh copy_database "$copy" >&2; then
            tar -chf - -C "$copy" .
            return
        fi
        rm -f "$copy"/*
    done
    fail "failed to copy the data of $INSTANCE in five attempts"
}

require_empty() {
    local reply
    [ ! -e data/restoring ] || return 0
    reply=$(status) || fail "failed to check that it has no znodes; add --set overwrite=true to discard any"
    # ZooKeeper counts five znodes of its own.
    [[ $reply =~ Node\ count:\ ([0-9]+) ]]
    ((BASH_REMATCH[1] <= 5)) || fail "$SERVICE has znodes; add --set overwrite=true to discard them"
}

unpack() {
    rm -rf data/unpacked
    mkdir data/unpacked
    tar -xf - -C data/unpacked
}

replace_data() {
    local epoch
    # Transaction ids keep growing, since a server refuses clients that have seen a later one than its own.
    epoch=$({ grep -h '' "$database/acceptedEpoch" 2>/dev/null || true; grep '' data/unpacked/acceptedEpoch; } | sort -n | tail -n 1)
    echo "$epoch" | tee data/unpacked/acceptedEpoch >data/unpacked/currentEpoch
    sync data/unpacked/* data/unpacked
    rm -rf "$database"
    mv data/unpacked "$database"
    sync data
}

"$@"
