# shellcheck shell=bash
# Functions of postgres.sh and backup.sh, and the layout of the volume:
#
#   data/postgres          the data directory. It gets its name last, so it is never partial
#   data/postgres/lineage  a random id, which standbys and backups copy and a restore replaces
#   data/synchronous       on a primary: the slot of the standby that confirms each commit
#   data/slot              on a standby: its slot on the primary
#   data/promotable        on a standby: it has every acknowledged write
#   data/restored          a recovered backup, which replaces the data directory at the next start

cd "$MESOS_SANDBOX" || exit
# Debian's /usr/bin/psql is a slow wrapper.
PATH=$(dirname "$(command -v postgres)"):$PATH
unset PGHOST PGPORT PGTARGETSESSIONATTRS PGDATA PGDATABASE
export PGCONNECT_TIMEOUT=5
if [[ -e tls-ca.pem ]]; then
  export PGSSLMODE=verify-full PGSSLROOTCERT=$PWD/tls-ca.pem
fi
# The Unix socket is in the sandbox, whose path may be too long for a socket address.
exec 9<.
SOCKETS=/proc/self/fd/9

die() {
  echo "$*" >&2
  exit 1
}

# Runs statements, and prints the rows with spaces between the columns.
query() {
  local host=$1 port=$2 statement arguments=()
  for statement in "${@:3}"; do arguments+=(-c "$statement"); done
  # A standby refuses serializable transactions, which the settings may make the default.
  PGOPTIONS="${PGOPTIONS:-} -c default_transaction_isolation=read\\ committed" \
    PGDATABASE=${PGDATABASE:-postgres} psql -XqAtw -F ' ' -v ON_ERROR_STOP=1 -h "$host" -p "$port" "${arguments[@]}"
}

sql() {
  PGOPTIONS='-c statement_timeout=0 -c synchronous_commit=local' query "$SOCKETS" "$PORT_SQL" "$@"
}

random_id() {
  od -An -N8 -tx1 /dev/urandom | tr -d ' '
}

# Replaces a file atomically and durably.
store() {
  printf '%s\n' "$2" >"$1.new" && sync "$1.new" && mv "$1.new" "$1" && sync "$(dirname "$1")"
}

discard_data() {
  rm -f data/promotable
  rm -rf data/discarded
  if [[ -e data/postgres ]]; then mv data/postgres data/discarded; fi
  sync data
  rm -f data/synchronous
}

disconnect_clients() {
  sql "select pg_terminate_backend(pid) from pg_stat_activity
       where backend_type = 'client backend' and client_addr is not null" >/dev/null
}

# Creates the slot that keeps WAL for the action `archive`, unless a usable one exists.
reserve_wal() {
  sql "select pg_drop_replication_slot(slot_name) from pg_replication_slots
       where slot_name = 'proffer_archive' and restart_lsn is null" \
    "select pg_create_physical_replication_slot('proffer_archive', true)
     where not exists (select from pg_replication_slots where slot_name = 'proffer_archive')" >/dev/null
}

release_wal_before() {
  sql "select pg_replication_slot_advance(slot_name, target) from pg_replication_slots, (select $1 as target) as t
       where slot_name = 'proffer_archive' and restart_lsn < target" >/dev/null
}
