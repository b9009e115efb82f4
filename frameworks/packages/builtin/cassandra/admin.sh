#!/usr/bin/env bash
# The steps of backup and restore. Admin.java has the commands that are not listed here.
#
# usage: admin.sh archive SNAPSHOT | load-archive | COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")"

admin() {
  java @jmx.options -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "classes:$CASSANDRA_HOME/lib/*" Admin "$@"
}

# Prints a tar archive of the users' tables in a snapshot.
archive() {
  local directory all tables=()
  cd data/node/data
  # Without a match the pattern stays, and fails the check below.
  all=(*/*/snapshots/"$1")
  for directory in "${all[@]}"; do
    [[ $directory =~ ^system(_(auth|distributed|schema|traces))?/ ]] || tables+=("$directory")
  done
  # tar exits with 1 if a file has changed, which includes a compaction removing the other link to it.
  for directory in "${tables[@]}"; do echo "$directory"; done | tar -cf - --warning=no-file-changed -T - || (($? == 1))
  for directory in "${all[@]}"; do
    if [ ! -e "$directory/manifest.json" ]; then
      echo "the snapshot has expired or was cleared; a longer backup needs a higher snapshot_hours" >&2
      exit 1
    fi
  done
}

load_archive() {
  trap 'rm -rf data/restore' EXIT
  rm -rf data/restore
  mkdir data/restore
  tar -xf - -C data/restore
  # tar stops at the end marker, and the sender would see a closed pipe.
  cat >/dev/null
  admin load-tables data/restore
}

case $1 in
archive) archive "$2" ;;
load-archive) load_archive ;;
*) admin "$@" ;;
esac
