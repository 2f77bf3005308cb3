#!/bin/bash
# Makes a signed release of a binary with bytes appended in OUT/new. Its key is OUT/test.pub.
#
# usage: release.sh MINIK8S OUT
set -euo pipefail
[ $# = 2 ] || { sed -n '2,4s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
dist=$(mktemp -d)
trap 'rm -rf "$dist"' EXIT

ln -s "$(realpath "$1")" "$dist/minik8s-linux-amd64"
MINIK8S_COMMIT=$("$1" version | sed -n 's/^commit //p') "$here/../../../cmd/packaging/manifest.sh" "$dist"
"$here/../install/releases.sh" "$dist" "$2"
