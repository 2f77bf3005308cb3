#!/bin/bash
# Signs release files with the minisign secret key in the file SIGNING_KEY, by default the one that `make dist` has
# created. Its password, if it has one, comes from the file SIGNING_PASSWORD_FILE, or from the terminal.
#
# usage: sign.sh DIR | --print-public-key
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
out=${1:?usage: sign.sh DIR | --print-public-key}

with_secret_key() { # MINISIGN-ARGUMENT...
  if [ -z "${SIGNING_PASSWORD_FILE:-}" ] && [ -t 0 ]; then
    minisign -s "$SIGNING_KEY" "$@" >&2
  else
    minisign -s "$SIGNING_KEY" "$@" <<<"$password" >/dev/null
  fi || fail "cannot use SIGNING_KEY: it must be a minisign secret key, with any password in SIGNING_PASSWORD_FILE"
}

SIGNING_KEY=${SIGNING_KEY:-$(default_signing_key)}
# The values are not printed, in case they are the secrets themselves.
[ -f "$SIGNING_KEY" ] || fail 'SIGNING_KEY must name the file of a minisign secret key'
password=$(cat -- "${SIGNING_PASSWORD_FILE:-/dev/null}" 2>/dev/null) || fail 'cannot read SIGNING_PASSWORD_FILE'
with_secret_key -R -p "$dir/minisign.pub"
key=$(sed -n 2p "$dir/minisign.pub")
[ "${MINIK8S_PUBLISHER_KEY:-$key}" = "$key" ] || fail "MINIK8S_PUBLISHER_KEY is not SIGNING_KEY's public key, $key"
if [ "$out" = --print-public-key ]; then
  echo "$key"
  exit
fi

(cd "$out" && sha256sum --check --quiet SHA256SUMS) || fail "$out is missing or has changed: run \`make dist\`"
require_key_in_binaries "$key" "$out"/minik8s-linux-*64
install -m 644 "$dir/minisign.pub" "$out"
sed -i "s|^EMBEDDED_KEY=.*|EMBEDDED_KEY=$key|" "$out/install.sh"
write_checksums "$out"
with_secret_key -S -m "$out/SHA256SUMS" -t "$(jq -r '"minik8s \(.version)+\(.commit)"' "$out/release.json")"
echo "signed $out/SHA256SUMS; the public key is $key"
