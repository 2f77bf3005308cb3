#!/bin/bash
# The stand-in for Velero needs only busybox; see e2e/scenarios/addons/README.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"
