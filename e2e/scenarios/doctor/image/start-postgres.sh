#!/bin/sh
# As in the image of Docker Hub, POSTGRES_PASSWORD takes effect only when the data directory is created.
set -eu
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  initdb --no-sync --auth md5 --pwfile /tmp/password
  echo 'host all all all md5' >>"$PGDATA/pg_hba.conf"
  echo 'create table cart (id serial)' | postgres --single -F postgres
fi
exec postgres -k /tmp -h 0.0.0.0 "$@"
