#!/bin/bash
# The stand-in for Velero needs only busybox; see docs/addons/velero.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"
