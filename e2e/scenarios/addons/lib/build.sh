# shellcheck shell=bash
# Sourced by each add-on's build.sh, which then runs in a temporary directory with the layers `base` (busybox) and `web`
# (nginx and curl). It leaves its manifests in $out, and its images in $out/images.
set -euo pipefail
umask 022
here=$(dirname "$(realpath "$0")")
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../../..")
addons=$(realpath -m "$root/target/e2e/addons")
out=$addons/$(basename "$here")
export CGO_ENABLED=0

packages() { # DEBIAN-PACKAGE...
  flock "$addons/packages.lock" "$root/.ci/packages" "$@"
}

# Downloads a module, and prints its read-only directory.
module_dir() { # MODULE@VERSION
  go -C / mod download "$1" && go -C / list -m -f '{{.Dir}}' "$1"
}

# Prints the directory of a writable copy, whose path is constant for the sake of Go's build cache. A module's archive
# leaves out nested modules, so their published versions take the place of the `replace` directives for them.
module_copy() ( # MODULE@VERSION
  set -e
  copy=$addons/src/$1
  if [ ! -d "$copy" ]; then
    original=$(module_dir "$1")
    mkdir -p "$(dirname "$copy")"
    cp -rT --no-preserve=mode "$original" "$copy.new"
    mv "$copy.new" "$copy"
  fi
  cd "$copy"
  go mod edit -json | jq -r '.Replace[]? | select(.New.Version == null) | "\(.Old.Path) \(.New.Path)"' |
    while read -r module path; do
      [ -e "$path/go.mod" ] || go mod edit -dropreplace "$module"
    done
  echo "$copy"
)

go_require() { # MODULE@VERSION DEPENDENCY@VERSION...
  local copy dependency
  copy=$(module_copy "$1")
  for dependency in "${@:2}"; do go -C "$copy" mod edit -require "$dependency"; done
}

# GO_WRAPPER is a program that runs the compilation, such as `nice`. Downloads come first, so they run without it.
go_build() { # MODULE@VERSION PACKAGE OUTPUT [FLAG...]
  local copy flags=(-mod=mod -buildvcs=false -ldflags '-s -w' "${@:4}")
  copy=$(module_copy "$1")
  go -C "$copy" list "${flags[@]}" -deps "$2" >/dev/null
  # Go does not link again if its output is current.
  local program=$copy/.bin/${3##*/}
  "${GO_WRAPPER:-env}" go -C "$copy" build "${flags[@]}" -o "$program" "$2"
  install -D "$program" "$3"
}

# Copies programs of this machine into a layer, with their libraries.
add_programs() { # LAYER FILE...
  local file libraries
  # Debian's libraries, since an image has no ld.so.cache to find those of other directories.
  local debian=/lib/$HOSTTYPE-linux-gnu
  mapfile -t libraries < <(LD_LIBRARY_PATH=$debian ldd "${@:2}" 2>/dev/null | grep -oP '/\S+(?= \()' | sort -u)
  for file in "${@:2}" "${libraries[@]}"; do install -D "$file" "$1$file"; done
}

# One registry mirrors all others, so an image is stored under its path and tag.
image() { # REFERENCE MKIMAGE-OPTION...
  local name=${1#docker.io/}
  [[ $name = */* ]] || name=library/$name
  [[ ${name%%/*} != *[.:]* ]] || name=${name#*/}
  [[ $name = *:* ]] || name+=:latest
  python3 "$root/e2e/conformance/mkimage.py" "$out/images" "$name" "${@:2}"
}

rm -rf "$out"
mkdir -p "$out"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
"$root/e2e/images.sh" .
image busybox --layers base --cmd sh
image nginx --layers base web --cmd nginx
