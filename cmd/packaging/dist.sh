#!/bin/bash
# The recipe of `make dist`: chooses the signing key, builds the release files with its public key, and signs them.
#
# usage: dist.sh [BINARY...]
#   BINARY  a binary that is packaged instead of built
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
binaries=("$@")

# make runs this script also under -n, -q and -t, which must create no key.
is_dry_run() {
  local flags=${MAKEFLAGS:-}
  [[ ${flags%% *} = *[nqt]* ]]
}

build_unsigned() { # REASON
  make dist-files
  echo "warning: the files in dist/ are UNSIGNED, so \`minik8s upgrade\` refuses them: $1" >&2
}

build_signed() {
  local key
  key=$("$here/sign.sh" --print-public-key)
  # Fails before the build, which takes hours.
  require_key_in_binaries "$key" "${binaries[@]}"
  make dist-files MINIK8S_PUBLISHER_KEY="$key"
  "$here/sign.sh" dist
}

create_key() { # FILE
  (umask 077 && mkdir -p "$(dirname "$1")" && minisign -G -W -s "$1" -p "$dir/minisign.pub" >/dev/null) ||
    fail "cannot create the signing key $1: set SIGNING_KEY=FILE, or UNSIGNED=1"
  echo "created the signing key $1"
  echo 'If you have machines that were installed with an earlier key, interrupt this and copy that key there.'
}

binaries_have_key() { # SECRET-KEY-FILE
  local key binary
  [ -f "$1" ] || return 1
  key=$(SIGNING_KEY=$1 "$here/sign.sh" --print-public-key) || exit
  for binary in "${binaries[@]}"; do
    grep -qF "$key" "$binary" || return 1
  done
}

build_with_default_key() {
  local file
  file=$(default_signing_key)
  # A key cannot be added to a finished binary, and a signature would promise upgrades that it refuses.
  if [ ${#binaries[@]} != 0 ] && ! binaries_have_key "$file"; then
    build_unsigned "a given binary lacks the public key of $file. If it has another key, set SIGNING_KEY=FILE"
    return
  fi
  [ -e "$file" ] || create_key "$file"
  SIGNING_KEY=$file build_signed
  echo "The signing key is $file. Keep it secret, and back it up:"
  echo 'machines that you install from these files accept only upgrades that are signed with it.'
}

if is_dry_run; then
  make dist-files
elif [ "${UNSIGNED:-0}" != 0 ]; then
  build_unsigned 'UNSIGNED is set'
elif [ -n "${SIGNING_KEY:-}" ]; then
  build_signed
elif [ -n "${MINIK8S_PUBLISHER_KEY:-}" ]; then
  build_unsigned "sign them with \`make dist-sign SIGNING_KEY=FILE\`"
else
  build_with_default_key
fi
