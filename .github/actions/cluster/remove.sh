#!/bin/bash
# Deletes the cluster, unless it has failed to start or the job has deleted it.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

status=$(cluster_field status)
[ -z "$status" ] || minik8s dev rm "$CLUSTER_NAME"
