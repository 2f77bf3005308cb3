#!/bin/sh
# Installs minik8s from the files of `make dist`.
set -eu

usage() {
  cat <<'END'
usage: install.sh [--from DIR|URL] [server|agent] [FLAG...]
       install.sh [--from DIR|URL] --binary-only

Fetches the binary for this machine, verifies it against SHA256SUMS, installs the packages
nftables and ca-certificates if they are missing, and runs `minik8s install` with the other
arguments. Run it again to upgrade.

  --from DIR|URL  Where the release files are. Defaults to MINIK8S_INSTALL_FROM, then to the
                  directory of this script.
  --binary-only   Install /usr/local/bin/minik8s and no service, as for `minik8s dev`.
                  Without root, install ~/.local/bin/minik8s and no packages.
  --dry-run       Print what would be written, and change nothing.
END
}

fail() {
  printf 'install.sh: %s\n' "$*" >&2
  exit 1
}

has() { # PROGRAM
  command -v "$1" >/dev/null
}

architecture() {
  case $(uname -sm) in
  'Linux x86_64') echo amd64 ;;
  'Linux aarch64' | 'Linux arm64') echo arm64 ;;
  *) fail "there is no binary for $(uname -sm): minik8s runs on Linux on x86-64 and arm64" ;;
  esac
}

fetch() { # NAME
  case $from in
  http://* | https://*)
    if has curl; then
      curl --fail --silent --show-error --location --retry 3 --output "$dir/$1" "$from/$1"
    elif has wget; then
      wget -q -O "$dir/$1" "$from/$1"
    else
      fail 'cannot download without curl or wget: install one of them'
    fi
    ;;
  *) cp -- "${from#file://}/$1" "$dir/$1" ;;
  esac || fail "cannot fetch $1: set --from to the directory or URL that has the release files"
}

verify() { # NAME
  expected=$(tr -d '\r' <"$dir/SHA256SUMS" | sed -n "s/^\([0-9a-f]\{64\}\) [ *]$1\$/\1/p")
  [ -n "$expected" ] || fail "SHA256SUMS does not list $1; nothing was installed"
  [ "$(sha256sum <"$dir/$1" | cut -d' ' -f1)" = "$expected" ] ||
    fail "the checksum of $1 does not match SHA256SUMS; nothing was installed"
}

install_packages() {
  set --
  has nft || set -- nftables
  [ -e /etc/ssl/certs/ca-certificates.crt ] || [ -d /etc/pki ] || set -- "$@" ca-certificates
  [ $# -gt 0 ] || return 0
  echo "installing $*"
  if has apt-get; then
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@"
  elif has dnf; then
    dnf install -y -q "$@"
  elif has zypper; then
    zypper --non-interactive install "$@"
  else
    has apk && apk add "$@"
  fi </dev/null >/dev/null || echo "install.sh: cannot install $*; continuing" >&2
}

# On RHEL and its rebuilds, sudo does not search /usr/local/bin. `minik8s install` makes the same link.
link_for_sudo() {
  case :$PATH: in *:/usr/local/bin:*) return ;; esac
  if [ -z "${SUDO_USER:-}" ] || [ -e /usr/bin/minik8s ]; then
    return
  elif ln -s /usr/local/bin/minik8s /usr/bin/minik8s; then
    echo 'linked /usr/bin/minik8s, because sudo does not search /usr/local/bin'
  else
    echo 'sudo does not search /usr/local/bin: run minik8s as  sudo /usr/local/bin/minik8s'
  fi
}

advise_user() {
  case :$PATH: in
  *:"$bin_dir":* | *:"$bin_dir"/:*)
    found=$(command -v minik8s || true)
    [ -z "$found" ] || cmp -s "$found" "$bin_dir/minik8s" || echo "note: $found comes first on your PATH"
    ;;
  *) echo "$bin_dir is not on your PATH. To add it:  export PATH=\"\$HOME/.local/bin:\$PATH\"" ;;
  esac
  echo 'to see what a cluster without root needs:  minik8s check'
}

main() {
  PATH=$PATH:/usr/sbin:/sbin
  from=${MINIK8S_INSTALL_FROM:-} binary_only=false dry_run=false
  # Takes out this script's options, and leaves the others in order.
  previous=
  for argument; do
    shift
    case $previous:$argument in
    --from:*) from=$argument ;;
    "$previous":--from) ;;
    "$previous":--from=*) from=${argument#--from=} ;;
    "$previous":--binary-only) binary_only=true ;;
    "$previous":--dry-run) dry_run=true ;;
    "$previous":-h | "$previous":--help) usage && exit ;;
    *) set -- "$@" "$argument" ;;
    esac
    previous=$argument
  done
  [ "$previous" != --from ] || fail '--from needs a directory or a URL'
  if [ -z "$from" ]; then
    [ -f "$0" ] || fail 'set --from to the directory or URL that has the release files'
    from=$(dirname -- "$0")
  fi
  from=${from%/}
  ! $dry_run || set -- --dry-run "$@"
  ! $binary_only || [ $# = 0 ] || fail '--binary-only takes no other argument than --from'
  bin_dir=/usr/local/bin is_root=true
  if ! $dry_run && [ "$(id -u)" != 0 ]; then
    $binary_only || fail 'run this as root, for example with sudo. Without root, use --binary-only'
    case ${HOME:-} in
    /*) bin_dir=${HOME%/}/.local/bin is_root=false ;;
    *) fail 'set HOME to an absolute path, or run this as root' ;;
    esac
  fi
  binary=minik8s-linux-$(architecture)

  if $dry_run; then
    dir=$(mktemp -d)
  else
    # Not in /tmp, which may be mounted with noexec.
    mkdir -p "$bin_dir"
    dir=$(mktemp -d "$bin_dir/.minik8s.XXXXXX")
  fi
  trap 'rm -rf "$dir"' EXIT
  trap 'exit 1' HUP INT TERM
  fetch SHA256SUMS
  fetch "$binary"
  verify "$binary"
  mv "$dir/$binary" "$dir/minik8s"
  chmod 755 "$dir/minik8s"

  $dry_run || ! $is_root || install_packages
  if $binary_only; then
    mv "$dir/minik8s" "$bin_dir/minik8s"
    echo "installed $bin_dir/minik8s"
    if $is_root; then link_for_sudo; else advise_user; fi
  else
    "$dir/minik8s" install "$@"
  fi
}

# Last, so that a truncated download runs nothing.
main "$@"
