# shellcheck shell=bash
# Initializes an empty volume from the official image's variables, and runs the command as the user `postgres`.
set -eu
as_postgres=(setpriv --reuid postgres --regid postgres --init-groups)

install -d -o postgres -m 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  "${as_postgres[@]}" initdb --username "$POSTGRES_USER" --pwfile /tmp/password
  echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
  if [ "$POSTGRES_DB" != postgres ]; then
    echo "CREATE DATABASE $POSTGRES_DB" | "${as_postgres[@]}" postgres --single postgres
  fi
fi
exec "${as_postgres[@]}" "$@"
