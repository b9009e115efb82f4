#!/bin/bash
# Start, readiness and replication of a server.
#
# Once its standby streams, a primary commits only with that standby's confirmation, for as long as the standby's slot
# exists. A promoted standby confirms nothing, which fences the old primary. The slot is dropped only by `detach`, and by
# a standby that leaves or starts a new copy, so a standby that may lack a write cannot be promoted.
#
# The data directories decide which server is the primary. The scheduler's record counts only if they cannot be compared.
set -euo pipefail
# shellcheck source=/dev/null
source "$MESOS_SANDBOX/common.sh"

# The number of seconds without its standby after which a primary becomes read-only.
GRACE=5
# The number of seconds for which a standby with too low limits waits for an update to restart it.
PAUSE_MAX=30
# The exit code with which the readiness check reports the primary.
READY_AS_PRIMARY=197
UNVERIFIED="the servers have not been ready together since the masters were restored or the standby was set up"

read -ra members <<<"${MEMBERS:-}"
other=$((1 - INSTANCE_INDEX))
peer_host=${members[2 * other]:-}
peer_port=${members[2 * other + 1]:-}

peer() {
  query "$peer_host" "$peer_port" "$@"
}

is_chosen() {
  [[ ${PRIMARY_INDEX:-$(<primary)} == "$INSTANCE_INDEX" || -e forced ]]
}

# Succeeds while the scheduler is about to stop this server. It expires, because a drain can be cancelled.
is_leaving() {
  [[ -e leaving ]] && (($(printf '%(%s)T' -1) - $(<leaving) < 30))
}

# Reports what the instance waits for, in its log and as the output of its readiness check.
report() {
  if [[ $(cat waiting 2>/dev/null) != "$1" ]]; then
    echo "$1" | tee waiting >&2
  fi
}

# Prints the lineage and the timeline of the other instance, if that is a primary.
peer_history() {
  peer "select rtrim(pg_read_file('lineage'), E'\n'), left(pg_walfile_name(pg_current_wal_lsn()), 8)" 2>/dev/null
}

# Prints `newer` or `older` if the other instance is a primary that was promoted after or before this one.
peer_age() {
  local lineage timeline own
  read -r lineage timeline <<<"$(peer_history)"
  own=$(pg_controldata data/postgres | sed -n "s/^Latest checkpoint's TimeLineID: *//p")
  [[ $timeline && $lineage == "$(<data/postgres/lineage)" && -n $own ]] || return 0
  if ((16#$timeline > own)); then
    echo newer
  elif ((16#$timeline < own)); then
    echo older
  fi
}

is_superseded() {
  [[ $(peer_age) == newer ]]
}

# Prints the state of this standby on the primary: `dropped`, `sync` or `async`; and the primary's position in the archive.
standby_state() {
  peer "select case when slot.restart_lsn is null then 'dropped'
                    when sender.sync_state = 'sync' and sender.state = 'streaming' then 'sync' else 'async' end,
               (select restart_lsn from pg_replication_slots where slot_name = 'proffer_archive')
        from (select) as one
        left join pg_replication_slots as slot on slot_name = '$(<data/slot)'
        left join pg_stat_replication as sender on pid = active_pid
        where not pg_is_in_recovery() and rtrim(pg_read_file('lineage'), E'\n') = '$(<data/postgres/lineage)'" 2>/dev/null
}

# A slot in use cannot be dropped, and a running standby may reconnect at once. So this repeats both steps, for up to 10 s.
drop_standby_slots() {
  local slots="pg_replication_slots where slot_name like 'proffer_standby_%'"
  "$1" "do \$\$ begin
          for attempts_left in reverse 1000..0 loop
            begin
              perform pg_drop_replication_slot(slot_name) from $slots;
              return;
            exception when object_in_use then
              if attempts_left = 0 then raise; end if;
              perform pg_terminate_backend(active_pid) from $slots;
              perform pg_sleep(0.01);
            end;
          end loop;
        end \$\$" >/dev/null
}

init() {
  [[ -e data/postgres ]] && return
  if [[ $peer_host ]]; then
    # The scheduler sets QUORUM_LOST for an empty member if the other one has data, even on a host that is down.
    if ((INSTANCE_INDEX != 0)) || ! is_chosen || [[ ${QUORUM_LOST:-} ]]; then return; fi
    local status=0
    pg_isready -q -h "$peer_host" -p "$peer_port" || status=$?
    ((status == 2)) || return 0
  fi
  rm -rf data/new
  printenv PGPASSWORD | initdb -D data/new -U postgres -A scram-sha-256 --data-checksums --pwfile /dev/stdin
  echo 'host all all all scram-sha-256' >>data/new/pg_hba.conf
  sync data/new/pg_hba.conf
  mv data/new data/postgres
}

copy_primary() {
  local slot
  slot=proffer_standby_$(random_id)
  report "it copies the data of $SERVICE.$other"
  discard_data
  rm -rf data/discarded data/new
  drop_standby_slots peer
  # A trap runs only between commands, or in `wait`.
  pg_basebackup -h "$peer_host" -p "$peer_port" -w -D data/new --create-slot --slot "$slot" --checkpoint fast --no-manifest &
  wait $!
  touch data/new/standby.signal
  sync data/new
  store data/slot "$slot"
  mv data/new data/postgres
  sync data
}

# Succeeds if this server may start as the primary that its data directory says it is.
may_lead() {
  case $(peer_age) in
    newer) return 1 ;;
    older) return 0 ;;
  esac
  is_chosen || [[ $(peer "select pg_is_in_recovery()" 2>/dev/null) == t ]]
}

# Returns when the data directory is that of the primary, or that of a standby.
join() {
  local promote="proffer package run $SERVICE promote --set instance"
  if [[ -e data/postgres/standby.signal ]]; then
    if [[ $(standby_state) == dropped* ]]; then copy_primary; fi
  elif [[ ! -e data/postgres ]]; then
    until [[ $(peer_history) ]]; do
      report "it has no data, and does not start as an empty primary; if $SERVICE.$other is a standby, run \`$promote=$other\`"
      sleep 2
    done
    copy_primary
  else
    until may_lead; do
      if is_superseded; then
        copy_primary
        break
      elif [[ $(peer_history) ]]; then
        report "its data is not older than that of $SERVICE.$other; to discard it, run \`proffer service replace $INSTANCE --destroy-volumes\`"
      else
        report "it waits for $SERVICE.$other, which may have newer data; if that is lost, run \`$promote=$INSTANCE_INDEX --set force=true\`"
      fi
      sleep 2
    done
  fi
  rm -f waiting
}

# Keeps the package's rules in pg_hba.conf, around those of the user.
configure_access() {
  local rules
  rules=$(
    printf '%s # proffer\n' 'local all postgres trust' 'local replication postgres trust'
    if [[ -e tls-ca.pem ]]; then printf '%s # proffer\n' 'hostnossl all all all reject' 'hostnossl replication all all reject'; fi
    sed '/ # proffer$/d' data/postgres/pg_hba.conf
    printf '\n%s # proffer\n' 'host replication all all scram-sha-256'
  )
  rules=$(cat -s <<<"$rules")
  [[ $rules == "$(<data/postgres/pg_hba.conf)" ]] || store data/postgres/pg_hba.conf "$rules"
}

configure_instance() {
  local directory=${PWD//\'/\'\'}
  echo "unix_socket_directories = '$SOCKETS'"
  echo "unix_socket_permissions = 0700"
  if [[ -e tls-ca.pem ]]; then
    echo "ssl = on"
    echo "ssl_cert_file = '$directory/tls-certificate.pem'"
    echo "ssl_key_file = '$directory/tls-key.pem'"
  fi
  if [[ -e data/postgres/standby.signal && $peer_host ]]; then
    echo "primary_conninfo = 'host=$peer_host port=$peer_port application_name=$(<data/slot) options=-cwal_sender_timeout=10s'"
    echo "primary_slot_name = '$(<data/slot)'"
    echo "wal_receiver_timeout = 10s"
    echo "wal_retrieve_retry_interval = 1s"
  fi
}

# Prints the limits that a standby must not have below its primary's, with the values that it has last replayed.
primary_limits() {
  pg_controldata data/postgres | sed -n 's/_xact/_transaction/; s/^\(max_[a-z_]*\) setting: */\1 /p'
}

# Prints the flags that raise a standby's limits to its primary's, so that an update may restart either server first.
raised_limits() {
  local name value
  primary_limits | while read -r name value; do
    if (($(postgres -C "$name" -D data/postgres -c config_file=postgresql.conf) < value)); then echo "--$name=$value"; fi
  done
}

has_lower_limits() {
  local name value
  while read -r name value; do
    [[ $(sql "select current_setting('$name')::int < $value") == t ]] && return
  done < <(primary_limits)
  return 1
}

standby_settings() {
  echo "synchronous_standby_names = '$(cat data/synchronous 2>/dev/null)'"
  echo "default_transaction_read_only = $1"
}

apply_standby_settings() {
  [[ $(standby_settings "$1") == "${applied:-}" ]] && return
  standby_settings "$1" >standby.conf.new && mv standby.conf.new standby.conf &&
    sql "select pg_reload_conf()" >/dev/null && applied=$(<standby.conf)
}

# One round on a primary.
watch_standby() {
  local has_slot=$1 streaming=$2
  rm -f data/promotable
  if [[ -e data/synchronous && $has_slot == f ]]; then
    echo "the standby is detached: commits no longer wait for it" >&2
    rm data/synchronous && sync data
  fi
  if [[ ! -e data/synchronous && $streaming ]]; then
    store data/synchronous "$streaming" && echo "the standby streams: commits wait for it" >&2
  fi
  if [[ ! -e data/synchronous || $streaming == "$(<data/synchronous)" ]]; then
    last_seen=$SECONDS
    is_fenced=false
    apply_standby_settings off
  elif ((SECONDS - last_seen >= GRACE)) && ! $is_fenced; then
    # Clients that list both hosts skip a read-only server, instead of waiting in a commit that cannot finish.
    echo "the standby does not stream: the server is read-only" >&2
    apply_standby_settings on && disconnect_clients && is_fenced=true
  fi
  if [[ -z $streaming ]] && is_superseded && ! is_leaving; then die "$SERVICE.$other was promoted: restarting to become its standby"; fi
}

# One round on a standby.
watch_primary() {
  local is_paused=$1 state archived
  if [[ $is_paused == f ]]; then
    last_replayed=$SECONDS
  elif ((SECONDS - last_replayed >= PAUSE_MAX)) && has_lower_limits; then
    die "the primary has higher limits, such as max_connections: restarting to adopt them"
  fi
  read -r state archived <<<"$(standby_state)"
  if [[ $state == dropped ]]; then
    rm -f data/promotable && sync data
    is_leaving || die "the primary no longer keeps WAL for this standby: restarting to copy its data"
  fi
  if [[ $state == sync && ! -e data/promotable ]] && ! is_leaving; then
    # Commits wait only once the checkpointer has read the setting, which a checkpoint ensures.
    [[ $catch_up ]] || catch_up=$(peer checkpoint "select pg_current_wal_flush_lsn()")
    if [[ $catch_up && $(sql "select pg_last_wal_receive_lsn() >= '$catch_up'") == t ]]; then store data/promotable ""; fi
    if is_leaving; then rm -f data/promotable && sync data; fi
  fi
  # The archive continues after a promotion only if the standby has kept the same WAL.
  if $KEEP_WAL && [[ $archived && $archived != "$released" ]]; then
    reserve_wal && release_wal_before "least('$archived', pg_last_wal_replay_lsn())" &&
      [[ $(sql "select pg_last_wal_replay_lsn() >= '$archived'") == t ]] && released=$archived
  fi
}

watch() {
  local last_seen=$SECONDS last_replayed=$SECONDS is_fenced=false catch_up='' released='' in_recovery is_paused has_slot streaming
  # The server must not outlive this loop.
  trap 'kill -INT $$' EXIT
  set +e
  while sleep 1; do
    read -r in_recovery is_paused has_slot streaming <<<"$(sql "
      select pg_is_in_recovery(), case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end,
             exists (select from pg_replication_slots where slot_name = '$(cat data/synchronous 2>/dev/null)'),
             (select min(slot_name::text) from pg_replication_slots join pg_stat_replication on pid = active_pid
              where slot_name like 'proffer_standby_%' and application_name = slot_name and state = 'streaming')" 2>/dev/null)"
    case $in_recovery in
      f) watch_standby "$has_slot" "$streaming" ;;
      t) watch_primary "$is_paused" ;;
    esac
  done
}

# As process 1, PostgreSQL would adopt the orphans of checks and actions, and treat a killed one as a crashed backend.
serve() {
  local server limits=()
  if [[ -e data/postgres/standby.signal ]]; then mapfile -t limits < <(raised_limits); fi
  (trap - INT && exec postgres -D "$PWD/data/postgres" -c config_file="$PWD/postgresql.conf" "${limits[@]}") &
  server=$!
  trap 'kill -INT "$server" || true' INT TERM
  # A signal interrupts `wait`.
  while kill -0 "$server" 2>/dev/null; do wait "$server" || true; done
  wait "$server"
}

start() {
  trap 'exit 1' INT
  if [[ -e data/restored ]]; then
    discard_data
    mv data/restored data/postgres
    sync data
  fi
  rm -rf data/discarded data/restoring
  if [[ $peer_host ]]; then
    join
  else
    rm -rf data/synchronous data/postgres/pg_replslot/proffer_standby_*
  fi
  $KEEP_WAL || rm -rf data/postgres/pg_replslot/proffer_archive
  # A volume has one task at a time, and the old process id may be in use again.
  rm -f data/postgres/postmaster.pid
  [[ -e data/postgres/lineage ]] || store data/postgres/lineage "$(random_id)"
  configure_access
  configure_instance >instance.conf
  if [[ $peer_host ]]; then
    standby_settings off >standby.conf
    watch &
  fi
  serve
}

ready() {
  local state in_recovery read_only streams is_confirmed free_blocks block_size
  [[ -e waiting ]] && die "$(<waiting)"
  [[ -e data/restored ]] && die "a restore was interrupted; to finish it, run \`proffer service restart $SERVICE\`"
  state=$(sql "select pg_is_in_recovery(), current_setting('default_transaction_read_only'),
                      exists (select from pg_stat_wal_receiver where status = 'streaming'),
                      exists (select from pg_stat_replication where sync_state = 'sync')")
  read -r in_recovery read_only streams is_confirmed <<<"$state"
  read -r free_blocks block_size < <(stat -f -c '%a %S' data/)
  if ((free_blocks * block_size < 16 << 20)); then
    die "the volume is full; run \`proffer package upgrade $SERVICE --set volume_size=SIZE\`"
  fi
  if [[ $in_recovery == t ]]; then
    [[ $peer_host ]] || die "its data is that of a standby; install it with the options that \`remove\` has printed"
    [[ $streams == t ]] ||
      die "it does not stream from $SERVICE.$other; if that is lost, run \`proffer package run $SERVICE promote --set instance=$INSTANCE_INDEX\`"
    # A single server learns of its new standby in a restart, which waits until the standby is ready.
    [[ -e data/promotable || $(peer "select current_setting('proffer.with_standby', true) is null") == t ]] ||
      die "it has not caught up with $SERVICE.$other"
  elif [[ -e data/synchronous && $is_confirmed == f ]]; then
    if is_leaving || is_superseded; then die "$SERVICE.$other takes over as the primary"; fi
    die "it cannot commit without its standby; if $SERVICE.$other is lost, run \`proffer package run $SERVICE detach\`"
  elif [[ $read_only == on ]]; then
    die "it is read-only: default_transaction_read_only is on"
  else
    if [[ ${DATABASE_USERS:-} && ! -e users-applied ]]; then bash users.sh; fi
    if [[ ${1:-} == report-primary ]]; then exit "$READY_AS_PRIMARY"; fi
  fi
}

check_promotion() {
  local mode=$2 detached=$3 in_recovery
  if [[ $mode == force && -e waiting && -e data/postgres && -z $(peer_history) ]]; then
    touch forced
    until pg_isready -q -h "$SOCKETS" -p "$PORT_SQL"; do sleep 0.5; done
  fi
  [[ -e waiting ]] && die "$INSTANCE cannot be promoted: $(<waiting)"
  in_recovery=$(sql "select pg_is_in_recovery()")
  if [[ $in_recovery == f ]]; then
    PRIMARY_INDEX=$1 may_lead || die "$INSTANCE is an old primary, which has not become a standby yet"
  elif [[ $mode == force ]]; then
    return
  elif [[ ! -e data/promotable || $detached == "$(<data/slot)" ]]; then
    die "$INSTANCE may lack acknowledged writes; wait until it is ready, or accept their loss with --set force=true"
  elif [[ $mode == unverified && $(standby_state) != sync* ]]; then
    die "$INSTANCE may lack acknowledged writes, because $UNVERIFIED; if it was not detached, add --set force=true"
  fi
}

promote() {
  sql "select pg_promote(false) where pg_is_in_recovery()" >/dev/null
  until [[ $(sql "select pg_is_in_recovery()") == f ]]; do
    pg_isready -q -h "$SOCKETS" -p "$PORT_SQL" || die "the server has stopped"
    sleep 0.2
  done
  # This records the new timeline in the control file.
  sql checkpoint
  echo "$INSTANCE is the primary"
}

detach() {
  drop_standby_slots sql
  until [[ $(sql "select current_setting('synchronous_standby_names') <> '${SLOT:?}'
                  and current_setting('default_transaction_read_only') = 'off'") == t ]]; do
    ((SECONDS < 120)) || die "$INSTANCE does not accept writes; see its log"
    sleep 0.2
  done
  echo "$INSTANCE accepts writes without a standby"
}

standby_slot() {
  [[ $(sql "select pg_is_in_recovery()") == f ]] || die "$INSTANCE is not a primary"
  if [[ $1 == unverified && -e data/synchronous ]]; then
    die "$SERVICE.$other may have been promoted, because $UNVERIFIED; if it was not, add --set force=true"
  fi
  cat data/synchronous 2>/dev/null || true
}

# Lets the other server accept writes without this one, or fails with the reason why it cannot.
hand_over() {
  local override="to accept an outage, run \`proffer agents drain $1 --grace 60\`"
  [[ $peer_host ]] || die "$SERVICE has no standby, so it would be down until the agent is reactivated; $override"
  if [[ -e waiting || -e data/postgres/standby.signal ]]; then
    [[ $(peer_history) ]] || die "the primary does not respond; $override"
    store leaving "$(printf '%(%s)T' -1)"
    rm -f data/promotable
    sync data
    drop_standby_slots peer
  elif ! is_superseded; then
    check_switchover
    store leaving "$(printf '%(%s)T' -1)"
    [[ $(peer "set statement_timeout = 0" "select pg_promote()" checkpoint) == t ]] || die "$SERVICE.$other is still being promoted"
  fi
  until [[ $(peer "select current_setting('synchronous_standby_names') = ''") == t ]]; do sleep 0.2; done
}

# Fails if a switchover would lose anything. Such a decision is left to the team.
check_switchover() {
  local promote="\`proffer package run $SERVICE promote --set instance=$other\`" kept
  local archive="select div(restart_lsn - '0/0', bytes_per_wal_segment) as segment from pg_replication_slots, pg_control_init()
                 where slot_name = 'proffer_archive'"
  [[ $(sql "select true from pg_stat_replication where sync_state = 'sync'") &&
    $(peer "select size from pg_stat_file('../promotable', true)") ]] || die "$SERVICE.$other has not caught up"
  [[ $(sql "select count(*) from pg_replication_slots where slot_type = 'logical'") == 0 ]] ||
    die "a switchover loses the logical replication slots; to accept that, run $promote"
  kept=$(sql "$archive")
  [[ -z $kept || $(peer "select segment <= $kept from ($archive) as slot") == t ]] ||
    die "a switchover would leave a gap in the archive; run the action \`archive\`, or accept the gap with $promote"
}

"${1//-/_}" "${@:2}"
