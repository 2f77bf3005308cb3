#!/bin/bash
# Completes the release files in a directory with install.sh, release.json and SHA256SUMS.
#
# usage: manifest.sh DIR
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
out=${1:?usage: manifest.sh DIR}

# The oldest version that `minik8s upgrade` may start from.
readonly UPGRADES_FROM=0.3.0
readonly DATA_FORMAT_SOURCE=apiserver/src/cluster/snapshot/archive.rs

kubernetes=$(<"$repository/lib/api/data/kubernetes-version")
data_format=$(grep -oP '^pub const DATA_FORMAT: u32 = \K\d+' "$repository/$DATA_FORMAT_SOURCE") ||
  fail "cannot find DATA_FORMAT in $DATA_FORMAT_SOURCE"
jq -n --arg name minik8s --arg version "$version" --arg commit "$commit" --arg kubernetes "$kubernetes" \
  --argjson dataFormat "$data_format" --arg upgradesFrom $UPGRADES_FROM '$ARGS.named' >"$out/release.json"
install "$here/install.sh" "$out"
write_checksums "$out"
