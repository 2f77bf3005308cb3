#!/bin/bash
# Installs the binary and the post steps.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
# shellcheck source=signature.sh
. "$(dirname "$0")/signature.sh"

# Enough for the binary at 2 Mbit/s.
readonly DOWNLOAD_TIMEOUT_SECONDS=600

is_url() { [[ $1 =~ ^https?:// ]]; }

fetch() { # SOURCE FILE DESCRIPTION
  if is_url "$1"; then
    curl --fail --silent --show-error --location --globoff --retry 3 --max-time $DOWNLOAD_TIMEOUT_SECONDS \
      --output "$2" "$1" || fail "cannot download $3"
  else
    [ -f "$1" ] || fail "$3 is neither a file nor an HTTP(S) URL: $1"
    install -- "$1" "$2"
  fi
}

verify_signature() { # PUBLIC-KEY CHECKSUM
  local name
  is_public_key "$1" || fail 'the input "publisher-key" must be a minisign public key: the line that starts with RW'
  can_verify_signatures || fail 'the input "publisher-key" needs minisign or OpenSSL 3: install one of them'
  for name in SHA256SUMS SHA256SUMS.minisig; do
    fetch "$(dirname -- "$CLUSTER_BINARY")/$name" "$dir/$name" "$name beside the binary"
  done
  is_signed_with "$1" "$dir/SHA256SUMS" || fail 'the signature of SHA256SUMS does not match the input "publisher-key"'
  grep -qxE "$2 [ *]minik8s-linux-[a-z0-9]+" "$dir/SHA256SUMS" || fail "SHA256SUMS lists no binary with the checksum $2"
  echo "verified the signature with the key $1"
}

[ ! -e "$binary" ] || fail "this job already has a cluster named $CLUSTER_NAME: set the input \"name\""
mkdir -p "$dir/bin"
chmod 700 "$dir"
candidate=$dir/candidate
if is_url "$CLUSTER_BINARY" && [ -z "$CLUSTER_SHA256$CLUSTER_PUBLISHER_KEY" ]; then
  fail 'the input "publisher-key" or "sha256" is required when "binary" is a URL'
fi
fetch "$CLUSTER_BINARY" "$candidate" 'the input "binary"'
checksum=$(sha256sum <"$candidate" | cut -d' ' -f1)
[ -z "$CLUSTER_PUBLISHER_KEY" ] || verify_signature "$CLUSTER_PUBLISHER_KEY" "$checksum"
if [ -n "$CLUSTER_SHA256" ]; then
  [ "$checksum" = "${CLUSTER_SHA256,,}" ] || fail "the binary has the checksum $checksum, not $CLUSTER_SHA256"
fi
chmod 755 "$candidate"
mv "$candidate" "$binary"
minik8s version

# The post step deletes the cluster, so it must not be one that the job has found on the machine.
status=$(cluster_field status)
[ -z "$status" ] || fail "a cluster named $CLUSTER_NAME exists: set the input \"name\"," \
  "or delete it with \`${sudo[0]:+sudo }minik8s dev rm $CLUSTER_NAME\`"

# This is in RUNNER_TEMP, which survives a later checkout and is emptied after the job.
post_steps=$GITHUB_WORKSPACE/../../_temp/minik8s-action
mkdir -p "$post_steps"
cp -R "$GITHUB_ACTION_PATH/." "$post_steps"

echo "$dir/bin" >>"$GITHUB_PATH"
echo "binary=$binary" >>"$GITHUB_OUTPUT"
