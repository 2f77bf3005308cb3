#!/bin/bash
# Writes an OCI image archive with one layer for each directory. It also has the manifest.json that `docker load` reads.
#
# usage: oci-archive.sh FILE NAME:TAG ARCH CONFIG DIR...
#   CONFIG  the `config` object of the image configuration, as JSON
set -euo pipefail
file=${1:?usage: oci-archive.sh FILE NAME:TAG ARCH CONFIG DIR...} name=$2 arch=$3 config=$4 roots=("${@:5}")
readonly TYPE=application/vnd.oci.image EPOCH=${SOURCE_DATE_EPOCH:-0}

pack() { # DIR NAME...
  tar -C "$1" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$EPOCH" -c "${@:2}"
}

# Stores its input as a blob, and prints the descriptor.
add_blob() { # MEDIA-TYPE
  local sum
  sum=$(tee "$dir/blob" | sha256sum | cut -d' ' -f1)
  jq -n --arg type "$1" --arg sum "$sum" --argjson size "$(stat -c %s "$dir/blob")" \
    '{mediaType: $type, digest: "sha256:\($sum)", size: $size}'
  mv "$dir/blob" "$dir/blobs/sha256/$sum"
}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir -p "$dir/blobs/sha256"
diff_ids=()
for root in "${roots[@]}"; do
  diff_ids+=("sha256:$(pack "$root" . | tee "$dir/layer" | sha256sum | cut -d' ' -f1)")
  gzip -n "-${GZIP_LEVEL:-6}" <"$dir/layer" | add_blob "$TYPE.layer.v1.tar+gzip" >>"$dir/layers"
done
config=$(jq -n --arg arch "$arch" --argjson config "$config" --argjson epoch "$EPOCH" --args '{
    architecture: $arch, os: "linux", created: ($epoch | todate), config: $config,
    rootfs: {type: "layers", diff_ids: $ARGS.positional}
  }' "${diff_ids[@]}" | add_blob "$TYPE.config.v1+json")
jq --slurp --arg type "$TYPE.manifest.v1+json" --argjson config "$config" \
  '{schemaVersion: 2, mediaType: $type, config: $config, layers: .}' "$dir/layers" >"$dir/manifest"
add_blob "$TYPE.manifest.v1+json" <"$dir/manifest" | jq --arg name "$name" --arg arch "$arch" '{
    schemaVersion: 2,
    manifests: [. + {
      platform: {architecture: $arch, os: "linux"},
      annotations: {"io.containerd.image.name": $name, "org.opencontainers.image.ref.name": $name}
    }]
  }' >"$dir/index.json"
jq --arg name "$name" 'def path: "blobs/" + (.digest | sub(":"; "/"));
  [{Config: (.config | path), RepoTags: [$name], Layers: [.layers[] | path]}]' "$dir/manifest" >"$dir/manifest.json"
echo '{"imageLayoutVersion":"1.0.0"}' >"$dir/oci-layout"
pack "$dir" oci-layout index.json manifest.json blobs >"$file"
