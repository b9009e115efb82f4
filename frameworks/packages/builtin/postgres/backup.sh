#!/bin/bash
# Steps of the actions `backup`, `archive` and `restore`.
#
# A POSITION is `LINEAGE:NEXT` or `LINEAGE:NEXT:FIRST`: the number of the first WAL segment that the backup may lack, and
# of the first that it has.
set -euo pipefail
# shellcheck source=/dev/null
source "$MESOS_SANDBOX/common.sh"

SEGMENT_SIZE="(select bytes_per_wal_segment from pg_control_init())::bigint"
# The server that recovers a backup listens only on the Unix socket with this number.
RECOVERY_PORT=1

segment_of() {
  echo "div($1 - '0/0'::pg_lsn, $SEGMENT_SIZE)"
}

first_kept_segment() {
  sql "select $(segment_of restart_lsn) from pg_replication_slots where slot_name = 'proffer_archive'"
}

prepare_base() {
  local segment
  if $KEEP_WAL; then reserve_wal; fi
  segment=$(sql "select $(segment_of "pg_current_wal_lsn()")")
  echo "$(<data/postgres/lineage):$segment"
}

save_base() {
  # pg_basebackup cannot use a slot when it writes to a pipe, so this session keeps the backup's WAL.
  coproc psql -XqAtw -v ON_ERROR_STOP=1 -h "$SOCKETS" -p "$PORT_SQL" -d postgres
  echo "set idle_session_timeout = 0; select pg_create_physical_replication_slot('proffer_backup_$(random_id)', true, true);" >&"${COPROC[1]}"
  read -r _ <&"${COPROC[0]}"
  pg_basebackup -h "$SOCKETS" -p "$PORT_SQL" -w -D - --format tar --wal-method fetch --checkpoint fast --no-manifest | gzip -1
}

prepare_wal() {
  local id=$1 first next position lineage saved
  first=$(first_kept_segment)
  for position in "${@:2}"; do
    IFS=: read -r lineage saved _ <<<"$position"
    if [[ $first && $lineage == "$(<data/postgres/lineage)" ]] && ((first <= saved)); then
      # Recovery to a point in time stops only at a later commit, which an idle server would not have.
      next=$(sql "select pg_current_xact_id()" "select pg_create_restore_point('$id')" \
        "select $(segment_of "pg_switch_wal() - 1") + 1" | tail -n 1)
      echo "$lineage:$next:$first"
      return
    fi
  done
  die "the archive has a gap: the server does not have the WAL that follows this location's last backup; run the action \`backup\`"
}

save_wal() {
  local next first files kept
  IFS=: read -r _ next first <<<"${POSITION:?}"
  files=$(sql "select name from pg_ls_waldir() where case when name ~ '^[0-9A-F]{24}$'
               then ('x' || substr(name, 9, 8))::bit(32)::bigint * (4294967296 / $SEGMENT_SIZE)
                    + ('x' || substr(name, 17, 8))::bit(32)::bigint between $first and $next - 1
               else name like '%.history' end")
  if (($(grep -v history <<<"$files" | cut -c 9- | sort -u | wc -l) != next - first)); then
    die "the archive has a gap: WAL segments are missing on the server; run the action \`backup\`"
  fi
  tar -c -C data/postgres/pg_wal -T - <<<"$files" | gzip -1
  kept=$(first_kept_segment)
  if [[ -z $kept ]] || ((kept > first)); then
    die "the server released the WAL while it was read; run the action again"
  fi
}

release_wal() {
  local next
  IFS=: read -r _ next _ <<<"${POSITION:?}"
  release_wal_before "'0/0'::pg_lsn + $next * $SEGMENT_SIZE"
}

refuse_user_data() {
  local databases database count
  databases=$(sql "select datname from pg_database where datallowconn")
  while IFS= read -r database; do
    # Objects that initdb has created have lower ids.
    count=$(PGDATABASE=$database sql "select count(*) from (select oid from pg_class union all select oid from pg_proc
      union all select oid from pg_roles where rolname <> all (string_to_array('${DATABASE_USERS:-}', ' '))
      union all select oid from pg_largeobject_metadata) as objects where oid >= 16384")
    ((count == 0)) || die "the database $database has user data; to replace all databases, add --set overwrite=true"
  done <<<"$databases"
}

clean() {
  rm -rf data/restoring
}

prepare_restore() {
  [[ $1 == overwrite ]] || refuse_user_data
  clean
  mkdir -m 700 data/restoring data/restoring/{postgres,wal}
}

load_base() {
  tar -xz -C data/restoring/postgres
}

load_wal() {
  # Most of a segment is empty, so it stays compressed until recovery reads it.
  # shellcheck disable=SC2016
  tar -xz --to-command 'gzip -1 >"data/restoring/wal/$TAR_FILENAME.gz"'
}

recover() {
  local target=$1 database=$2 directory=$PWD/data/restoring/postgres server prepared
  prepared=$(pg_controldata "$directory" | sed -n 's/^max_prepared_xacts setting: *//p')
  store "$directory/lineage" "$(random_id)"
  touch "$directory/recovery.signal"
  rm -f "$directory/standby.signal" ".s.PGSQL.$RECOVERY_PORT.lock"
  postgres -D "$directory" -p "$RECOVERY_PORT" -k "$SOCKETS" -c unix_socket_permissions=0700 -c listen_addresses= -c ssl=off \
    -c shared_buffers=32MB -c "$(sed -n 's/^\(max_wal_size\) = /\1=/p' wal.conf)" -c max_prepared_transactions="$prepared" \
    -c hot_standby=off -c archive_mode=off -c logging_collector=off -c synchronous_standby_names= -c default_transaction_read_only=off \
    -c restore_command='test -e ../wal/%f.gz && gzip -dc ../wal/%f.gz >%p' -c "$target" -c recovery_target_action=promote \
    2>recovery.log &
  server=$!
  until pg_isready -q -h "$SOCKETS" -p "$RECOVERY_PORT"; do
    if ! kill -0 "$server" 2>/dev/null; then
      grep -v 'database system is \(starting up\|not\|in recovery\)\|standby mode is disabled' recovery.log | tail >&2
      die "the recovery failed, and the installation is unchanged"
    fi
    sleep 0.5
  done
  # The generated password consists of letters and digits.
  echo "alter role postgres login password '$PGPASSWORD' valid until 'infinity'" |
    PGOPTIONS='-c log_statement=none -c log_min_error_statement=panic -c log_min_duration_statement=-1' \
      psql -Xqw -v ON_ERROR_STOP=1 -h "$SOCKETS" -p "$RECOVERY_PORT" -d postgres
  if [[ -z $(query "$SOCKETS" "$RECOVERY_PORT" "select 1 from pg_database where datname = '$database'") ]]; then
    createdb -h "$SOCKETS" -p "$RECOVERY_PORT" -- "$database"
  fi
  kill -INT "$server"
  wait "$server"
  sync -f "$directory"
  sed -n 's/.*LOG: *\(last completed transaction .*\)/\1/p' recovery.log
}

commit_restore() {
  local rules
  [[ $1 == overwrite ]] || refuse_user_data
  rm -rf data/restored
  mv data/restoring/postgres data/restored
  sync data
  # Writes from now on would be lost in the restart.
  if pg_isready -q -h "$SOCKETS" -p "$PORT_SQL"; then
    rules=$(printf '%s # proffer\n' 'host all all all reject' 'host replication all all reject' && cat data/postgres/pg_hba.conf)
    store data/postgres/pg_hba.conf "$rules"
    sql "select pg_reload_conf()" >/dev/null
    disconnect_clients
  fi
}

"${1//-/_}" "${@:2}"
