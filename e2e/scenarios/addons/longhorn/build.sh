#!/bin/bash
# Copies Longhorn's CRDs, and puts its shell scripts into the image of a stand-in; see e2e/scenarios/addons/README.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

packages e2fsprogs
module=$(module_dir github.com/longhorn/longhorn-manager@v1.13.1)
# The file is a template of the chart, which adds only labels.
sed 's/{{.*}}//' "$module/k8s/crds.yaml" >"$out/crds.yaml"

add_programs longhorn /bin/bash /usr/bin/nsenter
install -D -t longhorn/usr/local/sbin "$module/package/nsmounter"
# shellcheck disable=SC2016
sed -n '/CmdlineScript = `/,/`/{/`/!p}' "$module/app/get_proc_arg.go" >longhorn/detect-root-dir
image longhorn-stand-in --layers base longhorn --cmd sleep 86400
