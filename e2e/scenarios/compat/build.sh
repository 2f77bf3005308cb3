#!/bin/sh
# Builds a recorded release, or any commit, as target/compat/RELEASE/minik8s, unless that file exists.
# usage: build.sh RELEASE
set -eu
release=${1:?usage: build.sh RELEASE}
cd "$(dirname "$0")/../../.."
compat=$PWD/target/compat
[ ! -x "$compat/$release/minik8s" ] || exit 0
commit=$release
recorded=e2e/testdata/releases/$release/commit.txt
[ ! -f "$recorded" ] || commit=$(cat "$recorded")
git cat-file -e "$commit^{commit}" || {
  echo "commit $commit is not in this clone: run git fetch --unshallow" >&2
  exit 1
}

# Without a protoc, two build scripts of 0.3.0 may each build one in the same directory, and fail.
.ci/packages protobuf-compiler libprotobuf-dev
# Outside the repository, so that cargo does not merge today's .cargo/config.toml into that commit's.
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
# -m gives the files the current time, so that cargo does not take another commit's build for this one's.
git archive "$commit" | tar -xm -C "$source"
# The archive has no repository in which the build could find its commit.
MINIK8S_COMMIT=$(git rev-parse --short=12 "$commit^{commit}")
export MINIK8S_COMMIT
# Unoptimized: the binary runs for a minute, and builds much faster this way.
(cd "$source" && CARGO_INCREMENTAL=0 cargo build --locked --package minik8s --target-dir "$compat/build" \
  --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0')
install -D "$compat/build/$(rustc --print host-tuple)/debug/minik8s" "$compat/$release/minik8s"
