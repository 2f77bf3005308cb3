# shellcheck shell=bash
# A plain HTTP registry at REGISTRY, which the caller sets to HOST:PORT. ENTER is a command prefix that runs a program
# on another host, such as `on registry`.

# shellcheck source=daemon.sh
. "$(dirname "${BASH_SOURCE[0]}")/daemon.sh"

# Starts the registry as a background job with its storage in DIR/registry, and waits until it is ready.
serve_registry() { # DIR LOG [ENTER...]
  cat >"$1/registry.yaml" <<YAML
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: $1/registry}}
http: {addr: "${REGISTRY:?}"}
YAML
  "${@:3}" docker-registry serve "$1/registry.yaml" >"$2" 2>&1 &
  wait_for_daemon "$2" "${@:3}" curl --fail --max-time 5 --noproxy '*' "http://$REGISTRY/v2/"
}

# Prints a file for --registries that makes it the mirror of other registries. '*' stands for all.
mirror_config() { # REGISTRY-NAME...
  local name
  echo mirrors:
  for name; do echo "  '$name': {endpoint: ['http://$REGISTRY']}"; done
}

# SOURCE is in skopeo's syntax, such as oci:LAYOUT:NAME.
push_image() { # SOURCE REPOSITORY[:TAG] [ENTER...]
  "${@:3}" skopeo --insecure-policy copy --quiet --dest-tls-verify=false "$1" "docker://$REGISTRY/$2"
}

# Pushes every image of an OCI layout from ../conformance/mkimage.py.
push_layout() { # LAYOUT [ENTER...]
  local image
  while read -r image; do push_image "oci:$1:$image" "$image" "${@:2}"; done <"$1/names.txt"
}

# Builds busybox and nginx in DIR, and pushes them under their names on Docker Hub.
push_default_images() { # DIR [ENTER...]
  local image
  "$(dirname "${BASH_SOURCE[0]}")/../images.sh" "$1"
  for image in busybox nginx; do push_image "oci:$1/oci:$image" "library/$image" "${@:2}"; done
}
