#!/bin/bash
# Builds the CEL differential test, and runs it on the two clusters that e2e/differential/api/run.sh starts.
#
# usage: run.sh MINIK8S ORACLE [flags of main.rs]
set -euo pipefail
e2e=$(dirname "$0")/../..
example=$(cargo build --manifest-path "$e2e/Cargo.toml" --example cel-differential --message-format json-render-diagnostics |
  sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
DIFFERENTIAL=$example exec "$e2e/differential/api/run.sh" "$@"
