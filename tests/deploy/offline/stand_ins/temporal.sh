# shellcheck shell=bash
# Runs Temporal's development server. Between containers, its SQLite files are kept in the PostgreSQL database that the
# real server would use, so they survive `down` only if that database does.
set -eu
export PGHOST=$POSTGRES_SEEDS PGPORT=$DB_PORT PGUSER=$POSTGRES_USER PGPASSWORD=$POSTGRES_PWD PGDATABASE=$DBNAME
cd /tmp

restore_files() {
  psql --quiet --command 'CREATE TABLE IF NOT EXISTS saved (id serial, archive oid)'
  archive=$(psql --no-align --tuples-only --command 'SELECT archive FROM saved ORDER BY id DESC LIMIT 1')
  mkdir sqlite
  if [ "$archive" ]; then
    psql --quiet --command "\\lo_export $archive sqlite.tar"
    tar --extract --file sqlite.tar
  fi
}

save_files() {
  tar --create --file sqlite.tar sqlite
  printf '%s\n' '\lo_import sqlite.tar' 'INSERT INTO saved (archive) VALUES (:LASTOID)' | psql --set ON_ERROR_STOP=1
}

[ -d sqlite ] || restore_files

mapfile -t settings < <(awk -F: '/^[a-z]/ {key = $1} /- value/ {print "--dynamic-config-value=" key "=" $2 + 0}' \
  "$DYNAMIC_CONFIG_FILE_PATH")
temporal server start-dev --ip "$BIND_ON_IP" --port 7233 --http-port 7243 --ui-port 8080 --log-level "$LOG_LEVEL" \
  --db-filename sqlite/db --dynamic-config-value frontend.enableServerVersionCheck=false "${settings[@]}" &
server=$!

# Compose allows ten seconds for a stop. SQLite recovers from SIGKILL, which leaves them all for the copy.
trap 'kill -KILL $server; wait $server || true; save_files; exit' TERM
wait $server
