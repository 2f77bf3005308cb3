#!/bin/bash
# Builds a stand-in for Weave Net from Debian's programs; see e2e/scenarios/addons/README.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

packages containernetworking-plugins iptables
add_programs weave /bin/bash /usr/bin/{ip,jq} /usr/sbin/iptables /usr/lib/*/xtables/lib*_MASQUERADE.so
install -D -t weave/weave "$here"/{plugin,router}.sh
image weave-stand-in --layers base web weave --entrypoint /weave/router.sh
