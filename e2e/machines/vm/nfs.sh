#!/bin/bash
# Has minik8s in a virtual machine run a pod whose volumes are directories of an NFS server on this machine, and looks at both
# ends. Takes half a minute without /dev/kvm. By hand, as root on Debian:
#   e2e/machines/vm/nfs.sh target/release/minik8s
set -euo pipefail
binary=$(realpath "${1:?usage: nfs.sh MINIK8S}")
cd "$(dirname "$0")"
apt-get install -y --no-install-recommends nfs-ganesha nfs-ganesha-vfs >/dev/null
dir=$(mktemp -d)
trap 'kill $(cat "$dir/ganesha.pid" 2>/dev/null) 2>/dev/null || true; rm -rf "$dir"' EXIT

# The server: it answers the machine at 10.0.2.2, which is this machine's loopback.
mkdir "$dir/share"; echo from-here >"$dir/share/a"
cat >"$dir/ganesha.conf" <<END
NFS_CORE_PARAM { NFS_Port = 2049; Protocols = 4; Bind_addr = 127.0.0.1; Enable_NLM = false; Enable_RQUOTA = false; }
NFSv4 { Graceless = true; RecoveryBackend = fs; }
EXPORT { Export_Id = 1; Path = $dir/share; Pseudo = /share; Access_Type = RW; Squash = No_Root_Squash; FSAL { Name = VFS; } }
END
mkdir -p /var/run/ganesha /var/lib/nfs/ganesha
ganesha.nfsd -f "$dir/ganesha.conf" -L "$dir/ganesha.log" -p "$dir/ganesha.pid"

./boot.sh "$binary" nfs-steps nfs.yaml | tee "$dir/said"
for wanted in 'from-here from-here' '/b nfs4 ro,.*noatime,vers=4.1' 'nothing is left'; do
  grep -q "$wanted" "$dir/said" || { echo "missing: $wanted"; exit 1; }
done
[ "$(cat "$dir/share/b")" = from-pod ] && [ "$(ls "$dir/share" | wc -l)" = 2 ]
echo "fine: the pod read and wrote, and what it wrote outlives it"
