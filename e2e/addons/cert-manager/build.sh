#!/bin/bash
# The stand-in for cert-manager needs no images of its own; see docs/addons/cert-manager.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

packages openssl
