#!/bin/bash
# Builds CloudNativePG's operator and an image with Debian's PostgreSQL, and copies the release's manifest.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly VERSION=1.31.0 POSTGRES_VERSION=15
readonly MODULE=github.com/cloudnative-pg/cloudnative-pg@v$VERSION POSTGRES=/usr/lib/postgresql/$POSTGRES_VERSION

# The operator finds the architectures that it supports by these file names.
program=operator/manager_$(dpkg --print-architecture)
go_build $MODULE ./cmd/manager "manager/$program"
ln -s "$program" manager/manager
image ghcr.io/cloudnative-pg/cloudnative-pg:$VERSION --layers manager --entrypoint /manager --user 65532:65532
install -m 644 "$(module_dir $MODULE)/releases/cnpg-$VERSION.yaml" "$out/operator.yaml"

packages postgresql-$POSTGRES_VERSION
add_programs postgres $POSTGRES/bin/* $POSTGRES/lib/{dict_snowball,libpqwalreceiver,plpgsql}.so
cp -rL --parents /usr/share/postgresql/$POSTGRES_VERSION /usr/share/zoneinfo/UTC postgres
mkdir -p postgres/{etc,usr/local}
ln -s $POSTGRES/bin postgres/usr/local/bin
# 26 is the default of a Cluster's postgresUID.
echo 'postgres:x:26:26::/var/lib/postgresql:/bin/sh' >postgres/etc/passwd
image postgres:$POSTGRES_VERSION --layers base postgres --user 26:26
