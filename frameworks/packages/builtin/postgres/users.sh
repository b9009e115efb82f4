#!/bin/bash
# The option `users`: each user gets the password in its file, and owns a database of its name.
#
# A primary runs this before it is ready, so also after a new password, a promotion or a restore.
set -euo pipefail
# shellcheck source=/dev/null
source "$MESOS_SANDBOX/common.sh"

# No password may reach the log or the statistics.
export PGOPTIONS='-c log_statement=none -c log_min_error_statement=panic -c log_min_duration_statement=-1
  -c log_min_duration_sample=-1 -c log_transaction_sample_rate=0 -c pg_stat_statements.track=none
  -c statement_timeout=0 -c synchronous_commit=local'

for user in $DATABASE_USERS; do
  password=$(od -An -v -tx1 "password-of-$user" | tr -d ' \n')
  psql -Xqw -v ON_ERROR_STOP=1 -v VERBOSITY=terse -h "$SOCKETS" -p "$PORT_SQL" -d postgres <<SQL
select 'create role "$user"' where not exists (select from pg_roles where rolname = '$user') \gexec
select 'create database "$user" template template0' where not exists (select from pg_database where datname = '$user') \gexec
alter database "$user" owner to "$user";
select format('alter role "$user" login password %L', convert_from(decode('$password', 'hex'), 'UTF8')) \gexec
SQL
done
touch users-applied
