#!/bin/bash
# Puts conda-forge's build of Traefik into an image.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

readonly VERSION=3.7.1

command -v micromamba >/dev/null || { echo 'cannot install Traefik: install micromamba' >&2; exit 1; }
packages openssl
micromamba create --quiet --yes --prefix "$PWD/package" --channel conda-forge traefik=$VERSION
install -D --strip package/bin/traefik traefik/usr/local/bin/traefik
# The program needs the dynamic loader, which is in the layer `web`.
image traefik --layers base web traefik --entrypoint traefik --user 65532:65532
