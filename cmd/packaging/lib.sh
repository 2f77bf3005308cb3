# shellcheck shell=bash disable=SC2034
# What the release scripts share: the identity of the release, and the checks of its key.
set -euo pipefail
export LC_ALL=C
umask 022

fail() { # MESSAGE...
  echo "error: $*" >&2
  exit 1
}

# Searches the files, because a binary of another architecture cannot run.
require_key_in_binaries() { # PUBLIC-KEY BINARY...
  local binary
  [[ $1 =~ ^RW[A-Za-z0-9+/]{54}$ ]] || fail 'MINIK8S_PUBLISHER_KEY must be the last line of a minisign public key'
  for binary in "${@:2}"; do
    grep -qF "$1" "$binary" ||
      fail "$binary lacks the publisher's key, so it would refuse upgrades: build it with MINIK8S_PUBLISHER_KEY=$1"
  done
}

# Outside the checkout, so that `git clean` and `cargo clean` keep it.
default_signing_key() {
  local config=${XDG_CONFIG_HOME:-}
  [[ $config = /* ]] || config=${HOME:?set HOME or SIGNING_KEY}/.config
  echo "$config/minik8s/release.key"
}

write_checksums() ( # DIR
  cd "$1"
  GLOBIGNORE='SHA256SUMS*'
  sha256sum -- * >SHA256SUMS
)

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repository=$(realpath "$here/../..")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$repository/Cargo.toml")
commit=${MINIK8S_COMMIT:-$(git -C "$here" rev-parse --short=12 HEAD)}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
