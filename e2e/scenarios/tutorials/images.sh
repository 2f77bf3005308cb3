#!/bin/bash
# Builds stand-ins for Docker Hub's nginx and postgres from Debian's programs. They have the paths, the variables and
# the welcome page of the originals, as far as the tutorials use them.
#
# usage: images.sh LAYOUT
set -euo pipefail
layout=${1:?usage: images.sh LAYOUT} here=$(dirname "$(realpath "$0")")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
umask 022

"$here/../../images.sh" "$dir" postgres

install -D -m 644 {,"$dir/nginx"}/usr/share/nginx/html/index.html
install -D -m 644 /dev/stdin "$dir/nginx/etc/nginx/nginx.conf" <<'CONF'
daemon off;
user nobody nogroup;
error_log /dev/stderr;
pid /tmp/nginx.pid;
events {}
http {
  access_log /dev/stdout;
  types { text/html html; }
  server { listen 80; root /usr/share/nginx/html; }
}
CONF
"$here/../../conformance/mkimage.py" "$layout" library/nginx:latest --layers "$dir"/{base,web,nginx} --cmd nginx

install -D "$here/doubles/postgres-entrypoint.sh" "$dir/postgres/docker-entrypoint.sh"
"$here/../../conformance/mkimage.py" "$layout" library/postgres:15 --layers "$dir"/{base,db,postgres} \
  --entrypoint /docker-entrypoint.sh --env PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin \
  --env PGDATA=/var/lib/postgresql/data
