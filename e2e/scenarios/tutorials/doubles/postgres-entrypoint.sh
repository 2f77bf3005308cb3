#!/bin/sh
# Starts PostgreSQL as Docker Hub's image does: root takes over PGDATA, and the first start creates the database.
set -eu
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA" /var/run/postgresql
  chown -R 999 "$PGDATA" /var/run/postgresql
  chmod 700 "$PGDATA"
  exec start-stop-daemon --start --chuid 999:999 --name none --startas "$0"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "${POSTGRES_PASSWORD:?}" >/tmp/password
  initdb --username postgres --pwfile /tmp/password
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c 'listen_addresses=*'
