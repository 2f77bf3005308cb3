#!/bin/bash
# Derives three releases from DIST, and signs them with a throwaway key whose public half is OUT/test.pub. OUT/new has
# the same binary with bytes appended; those of OUT/exits and OUT/hangs never become healthy.
#
# usage: releases.sh DIST OUT
set -euo pipefail
dist=${1:?usage: releases.sh DIST OUT} out=${2:?usage: releases.sh DIST OUT}
readonly BINARY=minik8s-linux-amd64

publish() { # NAME, with the binary as input
  install -D /dev/stdin "$out/$1/$BINARY"
  cp "$dist/release.json" "$out/$1"
  (cd "$out/$1" && sha256sum $BINARY release.json >SHA256SUMS)
  minisign -S -s "$out/test.key" -m "$out/$1/SHA256SUMS"
}

mkdir "$out"
minisign -G -W -s "$out/test.key" -p "$out/test.pub" >/dev/null
cat "$dist/$BINARY" - <<<appended | publish new
printf '#!/bin/sh\nexit 1\n' | publish exits
printf '#!/bin/sh\nexec sleep infinity\n' | publish hangs
rm "$out/test.key"
