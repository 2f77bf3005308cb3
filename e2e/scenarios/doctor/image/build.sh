#!/bin/bash
# Packs busybox, nginx, Redis, PostgreSQL and shop.py with gunicorn into the image `apps` of a new OCI layout.
# ../suite.mk lists the Debian packages that it needs.
# usage: build.sh LAYOUT
set -euo pipefail
layout=$(realpath -m "${1:?usage: build.sh LAYOUT}") here=$(dirname "$(realpath "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
umask 022

add_libraries_of() { # FILE...
  # Debian's libraries, since an image has no ld.so.cache to find those of other directories.
  local debian=/lib/$HOSTTYPE-linux-gnu
  LD_LIBRARY_PATH=$debian ldd "$@" | grep -oP '\s\K/\S+(?= \()' | grep -v "^$root/" | sort -u | xargs cp --parents -L -t "$root"
}

# Copies programs or modules to the same path.
add() { # FILE...
  cp --parents -L -t "$root" "$@"
  add_libraries_of "$@"
}

add_base() {
  local tool
  mkdir -p "$root"/{bin,data,etc,root,run,usr/bin,var}
  install -d -m 1777 "$root/tmp"
  ln -s ../run "$root/var/run"
  cp /bin/busybox "$root/bin/"
  # For the reader pods of ../../migration/volumes.sh.
  add /usr/bin/tar
  for tool in $(busybox --list | grep -vx busybox); do ln -s busybox "$root/bin/$tool"; done
  printf '%s\n' root:x:0:0::/root:/bin/sh nginx:x:101:101::/:/bin/false postgres:x:999:999::/tmp:/bin/sh \
    >"$root/etc/passwd"
  printf '%s\n' root:x:0: nginx:x:101: postgres:x:999: >"$root/etc/group"
}

add_nginx() {
  add /usr/sbin/nginx
  mkdir -p "$root"/{etc/nginx/conf.d,var/{lib/nginx,log/nginx,www}}
  cp "$here/nginx.conf" "$root/etc/nginx/"
  echo 'server { listen 80; root /var/www; }' >"$root/etc/nginx/conf.d/default.conf"
  echo welcome >"$root/var/www/index.html"
}

# Debian's redis-server is only this link and a system service.
add_redis() {
  add /usr/bin/redis-{check-rdb,cli}
  ln -s redis-check-rdb "$root/usr/bin/redis-server"
}

add_postgres() {
  add "$postgres"/bin/{postgres,initdb,psql} "$postgres"/lib/{dict_snowball,plpgsql}.so
  cp --parents -rL -t "$root" "${postgres/lib/share}"/{*.*,timezonesets,tsearch_data,extension/plpgsql*}
  cp --parents -L -t "$root" /usr/share/zoneinfo/UTC
  install "$here/start-postgres.sh" "$root/usr/bin/start-postgres"
}

add_shop() {
  local library packages=$root/usr/lib/python3/dist-packages
  library=$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
  tar -C / -c --exclude test --exclude 'config-3*' "${library#/}" | tar -C "$root" -x
  add /usr/bin/python3 "$library"/lib-dynload/*.so
  /usr/bin/python3 -m venv "$work/venv"
  "$work/venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: --target "$packages" \
    --requirement "$here/requirements.txt"
  add_libraries_of "$packages"/*/*.so
  sed '1c#!/usr/bin/python3' "$packages/bin/gunicorn" | install /dev/stdin "$root/usr/bin/gunicorn"
  cp "$here/shop.py" "$packages/"
  install -D -m 644 <(echo '{"currency": "EUR", "page_size": 20}') "$root/etc/shop/shop.json"
}

# Moves a file into the layout, and prints its descriptor.
store_blob() { # FILE MEDIA-TYPE
  local digest
  digest=$(sha256sum <"$1" | cut -d' ' -f1)
  jq -n --arg type "application/vnd.oci.image.$2" --arg digest "sha256:$digest" --argjson size "$(stat -c %s "$1")" \
    '{mediaType: $type, $digest, $size}'
  mv "$1" "$layout/blobs/sha256/$digest"
}

# index.json comes last, because make takes it for the whole layout.
write_layout() {
  local layer config
  mkdir -p "$layout/blobs/sha256"
  echo '{"imageLayoutVersion": "1.0.0"}' >"$layout/oci-layout"
  tar -C "$root" --owner 0 --group 0 --numeric-owner -cf "$work/layer" .
  jq -n --arg architecture "$(dpkg --print-architecture)" --arg path "PATH=/usr/sbin:/usr/bin:/bin:$postgres/bin" \
    --arg layer "sha256:$(sha256sum <"$work/layer" | cut -d' ' -f1)" \
    '{$architecture, os: "linux", config: {Env: [$path, "PYTHONUNBUFFERED=1"], Cmd: ["nginx"]},
      rootfs: {type: "layers", diff_ids: [$layer]}}' >"$work/config"
  gzip --fast "$work/layer"
  layer=$(store_blob "$work/layer.gz" layer.v1.tar+gzip)
  config=$(store_blob "$work/config" config.v1+json)
  jq -n --argjson config "$config" --argjson layer "$layer" \
    '{schemaVersion: 2, $config, layers: [$layer]}' >"$work/manifest"
  store_blob "$work/manifest" manifest.v1+json |
    jq '{schemaVersion: 2, manifests: [. + {annotations: {"org.opencontainers.image.ref.name": "apps"}}]}' \
      >"$work/index.json"
  mv "$work/index.json" "$layout/"
}

postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort -V | tail -n 1)
postgres=${postgres%/bin/postgres}
add_base
add_nginx
add_redis
add_postgres
add_shop
write_layout
