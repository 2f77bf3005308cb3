#!/bin/bash
# Builds KEDA's operator, metrics server and webhooks, and an image of Debian's Redis. Copies KEDA's kustomizations.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.4
readonly MODULE=github.com/kedacore/keda/v2@v2.21.2

component() { # COMMAND PROGRAM IMAGE
  go_build $MODULE "./cmd/$1" "$1/$2" -ldflags "-s -w -X ${MODULE%@*}/version.Version=${MODULE#*@v}"
  image "ghcr.io/kedacore/$3:main" --layers base "$1" --entrypoint "/$2" --user 65532:65532
}

# The package redis-server only adds a service and this link.
packages redis-tools
add_programs redis /usr/bin/redis-{cli,check-rdb}
ln -s redis-check-rdb redis/usr/bin/redis-server
image redis --layers base redis --cmd redis-server

component operator keda keda
component adapter keda-adapter keda-metrics-apiserver
component webhooks keda-admission-webhooks keda-admission-webhooks
cp -r --no-preserve=mode "$(module_dir $MODULE)/config" "$out"
