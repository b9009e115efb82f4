#!/bin/sh
# The steps of the actions `backup` and `restore`. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

# This directory exists while the root allows snapshots only for a backup.
allowed=/.proffer/snapshot-allowed
restores=/.proffer/restore

# Writes a tar archive to standard output. usage: backup ID
backup() {
    compile Archive.java "a backup"
    directories=$(webhdfs GET / GETSNAPSHOTTABLEDIRECTORYLIST)
    if echo "$directories" | grep -q '"pathSuffix":"[^"]'; then
        echo "warning: HDFS cannot snapshot / while a directory below it allows snapshots, so files that are moved during the backup may be missed" >&2
        exec ./hdfs archive create /
    fi
    if ! echo "$directories" | grep -q '"pathSuffix":""'; then
        webhdfs PUT $allowed MKDIRS >/dev/null
        webhdfs PUT / ALLOWSNAPSHOT >/dev/null
    fi
    # An interrupted backup may have left its snapshot.
    for snapshot in $(snapshots | grep -x 'proffer-backup-[0-9a-z-]*'); do
        webhdfs DELETE / "DELETESNAPSHOT&snapshotname=$snapshot" >/dev/null
    done
    webhdfs PUT / "CREATESNAPSHOT&snapshotname=proffer-backup-$1" >/dev/null
    exec ./hdfs archive create "/.snapshot/proffer-backup-$1"
}

# Deletes the snapshot of a backup. usage: release ID
release() {
    webhdfs GET / GETFILESTATUS >/dev/null
    if snapshots | grep -qxF "proffer-backup-$1"; then
        webhdfs DELETE / "DELETESNAPSHOT&snapshotname=proffer-backup-$1" >/dev/null
    fi
    if exists $allowed && [ -z "$(snapshots)" ]; then
        webhdfs PUT / DISALLOWSNAPSHOT >/dev/null
        webhdfs DELETE $allowed DELETE >/dev/null
    fi
}

# Reads a tar archive from standard input. usage: restore ID empty|overwrite
restore() {
    summary=$(webhdfs GET / GETCONTENTSUMMARY)
    if [ "$2" != overwrite ] && ! exists "$restores/$1" && ! echo "$summary" | grep -q '"fileCount":0,'; then
        fail "HDFS has files; add \`--set overwrite=true\` to replace those that the backup has"
    fi
    compile Archive.java "a restore"
    ./hdfs archive extract "$restores/$1"
    webhdfs DELETE $restores 'DELETE&recursive=true' >/dev/null
}

snapshots() {
    webhdfs GET /.snapshot LISTSTATUS 2>/dev/null | tr , '\n' | sed -n 's/.*"pathSuffix":"\(.*\)".*/\1/p'
}

exists() {
    webhdfs GET "$1" GETFILESTATUS >/dev/null 2>&1
}

"$@"
