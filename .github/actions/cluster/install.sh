#!/bin/bash
# Installs the binary and the post steps.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

# Enough for the binary at 2 Mbit/s.
readonly DOWNLOAD_TIMEOUT_SECONDS=600

[ ! -e "$binary" ] || fail "this job already has a cluster named $CLUSTER_NAME: set the input \"name\""
mkdir -p "$dir/bin"
chmod 700 "$dir"
candidate=$dir/candidate
case $CLUSTER_BINARY in
http://* | https://*)
  [ -n "$CLUSTER_SHA256" ] || fail 'the input "sha256" is required when "binary" is a URL'
  curl --fail --silent --show-error --location --globoff --retry 3 --max-time $DOWNLOAD_TIMEOUT_SECONDS \
    --output "$candidate" "$CLUSTER_BINARY" || fail 'cannot download the input "binary"'
  ;;
*)
  [ -f "$CLUSTER_BINARY" ] || fail "the input \"binary\" is neither a file nor an HTTP(S) URL: $CLUSTER_BINARY"
  install -- "$CLUSTER_BINARY" "$candidate"
  ;;
esac
if [ -n "$CLUSTER_SHA256" ]; then
  checksum=$(sha256sum <"$candidate" | cut -d' ' -f1)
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
