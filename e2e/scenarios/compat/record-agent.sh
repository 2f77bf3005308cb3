#!/bin/bash
# Records the data directory of a release's agent as DIRECTORY/agent.tar.gz, for node/src/migrate/tests/recorded.rs.
# usage: record-agent.sh MINIK8S DIRECTORY
set -euo pipefail
binary=$(realpath "${1:?usage: record-agent.sh MINIK8S DIRECTORY}") directory=$(realpath "${2:?DIRECTORY is missing}")
here=$(dirname "$(realpath "$0")")
logs=$(realpath -m "$here/../../../target/e2e/results/record-agent")
. "$here/../../lib/cluster.sh"

isolate "$@"
cd "$CLUSTER_DIR"

# Writes NAME.tar, the `docker save` archive of NAME:1. Its only file is /name, which holds the name.
build_image() { # NAME CONFIG
  local dir=build/$1
  mkdir -p "$dir/root"
  echo "$1" >"$dir/root/name"
  tar -C "$dir/root" --numeric-owner --mode 644 --blocking-factor 1 -cf "$dir/layer.tar" name
  jq -n --arg arch "$(dpkg --print-architecture)" --argjson config "$2" \
    --arg diff_id "sha256:$(sha256sum <"$dir/layer.tar" | cut -d ' ' -f 1)" \
    '{architecture: $arch, os: "linux", $config, rootfs: {type: "layers", diff_ids: [$diff_id]}}' >"$dir/config.json"
  jq -n --arg tag "$1:1" '[{Config: "config.json", RepoTags: [$tag], Layers: ["layer.tar"]}]' >"$dir/manifest.json"
  tar -C "$dir" -cf "$1.tar" config.json layer.tar manifest.json
}

build_image pulled '{"User": "1000", "Volumes": {"/cache": {}}}'
# Docker matches keys without regard to case.
build_image imported '{"user": "1000", "volumes": {"/cache": {}}}'
skopeo --insecure-policy copy --quiet docker-archive:pulled.tar oci:layout:library/pulled:1
echo library/pulled:1 >layout/names.txt
prepare_cluster "$CLUSTER_DIR/layout"
mirror_config docker.io >registries.yaml

power_on server
boot node-1
on node-1 "$binary" image import "$CLUSTER_DIR/imported.tar"
# With the flags that every release has.
start node-1 "$binary" agent --join "https://${ADDRESS[server]}:6443" --token "$(<server/token)" \
  --registries "$CLUSTER_DIR/registries.yaml"
expect 'the node is Ready' kubectl wait --for=condition=Ready node/node-1 --timeout=10s

has_volume=false volume='emptyDir: {}'
if [ -n "$(kubectl get storageclasses -o name 2>/dev/null)" ]; then
  has_volume=true volume='persistentVolumeClaim: {claimName: data}'
  kubectl create -f - <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
YAML
fi
# The program is the host's, which keeps it out of the recording.
cat >pod.yaml <<YAML
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  automountServiceAccountToken: false
  volumes:
    - {name: busybox, hostPath: {path: /bin/busybox}}
    - {name: data, $volume}
  containers:
    - name: main
      image: pulled:1
      command: [/busybox, sh, -c, "/busybox cp /name /data && exec /busybox sleep 1000000"]
      readinessProbe: {exec: {command: [/busybox, cmp, /name, /data/name]}, periodSeconds: 1}
      resources: {requests: {memory: 64Mi}}
      volumeMounts: [{name: busybox, mountPath: /busybox}, {name: data, mountPath: /data}]
YAML
expect 'the pod is created' kubectl create -f pod.yaml
expect 'the pod has written its file' kubectl wait --for=condition=Ready pod/writer --timeout=10s
uid=$(field .metadata.uid pod writer)
expect 'the pod has a checkpoint' jq -e '.status.phase == "Running"' "node-1/agent/pods/$uid/pod.json"
power_off node-1

jq -n --rawfile ca server/tls/ca.crt --arg podUid "$uid" --argjson hasVolume $has_volume '$ARGS.named' >expected.json
tar --numeric-owner --exclude ./containers --warning=no-file-ignored -czf "$directory/agent.tar.gz" \
  expected.json -C node-1 .
echo "recorded $directory/agent.tar.gz"
