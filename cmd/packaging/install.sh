#!/bin/sh
# Installs minik8s from the files of `make dist`.
set -eu

# `make dist` fills in the publisher's public key when it signs.
EMBEDDED_KEY=

usage() {
  cat <<'END'
usage: install.sh [--from DIR|URL] [server|agent] [FLAG...]
       install.sh [--from DIR|URL] --binary-only

Fetches the binary for this machine, verifies it against SHA256SUMS and its signature, installs
the packages nftables and ca-certificates if they are missing, and runs `minik8s install` with
the other arguments. Run it again to upgrade. It restarts nothing if nothing has changed.

  --from DIR|URL  Where the release files are. Defaults to MINIK8S_INSTALL_FROM, then to the
                  directory of this script.
  --binary-only   Install /usr/local/bin/minik8s and no service, as for `minik8s dev`.
                  Without root, install ~/.local/bin/minik8s and no packages.
  --dry-run       Print what would be written, and change nothing.
  -o json         Print whether anything has changed, as JSON. Not with --binary-only.

The script of a signed release has its publisher's key. The check needs minisign or OpenSSL 3.

  --publisher-key KEY  Require a signature by this minisign public key (RW...) instead.
  --release-key FILE   The same with a key file, which the service then also uses for upgrades.
  --skip-signature     Verify only the checksum, as for an unsigned release.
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

fetch() { # NAME [ADVICE]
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
  esac || fail "cannot fetch $1: ${2:-set --from to the directory or URL that has the release files}"
}

is_public_key() { # TEXT
  [ ${#1} = 56 ] && printf '%s\n' "$1" | grep -qx 'RW[A-Za-z0-9+/]\{54\}'
}

can_verify_signatures() {
  command -v minisign >/dev/null || openssl version 2>/dev/null | grep '^OpenSSL [3-9]' >/dev/null
}

# Verifies FILE.minisig, and leaves scratch files beside it.
is_signed_with() { # PUBLIC-KEY FILE
  if command -v minisign >/dev/null; then
    minisign -V -q -P "$1" -m "$2" 2>/dev/null
    return
  fi
  # minisign signs the file's BLAKE2b hash with Ed25519. Its keys and signatures start with 10 bytes that name the
  # algorithm and the key. The constant is the DER header of an Ed25519 public key (RFC 8410).
  { echo MCowBQYDK2VwAyEA | base64 -d && echo "$1" | base64 -d | tail -c +11; } >"$2.key" &&
    sed -n 2p "$2.minisig" | tr -d '\r' | base64 -d 2>/dev/null | tail -c +11 >"$2.signature" &&
    openssl dgst -blake2b512 -binary "$2" >"$2.hash" &&
    openssl pkeyutl -verify -pubin -keyform DER -inkey "$2.key" -rawin -in "$2.hash" -sigfile "$2.signature" \
      >/dev/null 2>&1
}

add_key() { # PUBLIC-KEY
  is_public_key "$1" || fail '--publisher-key needs a minisign public key: the line that starts with RW'
  keys="$keys $1"
}

add_key_files() { # FILE[,FILE...]
  file=${1%%,*}
  key=$(sed '/^untrusted comment:/d' <"$file" | tr -d ' \r\n')
  is_public_key "$key" || fail "--release-key: $file is not a minisign public key file"
  add_key "$key"
  [ "$file" = "$1" ] || add_key_files "${1#*,}"
}

warn_unverified() { # REASON
  echo "install.sh: warning: verifying only the checksum, and no signature: $1" >&2
}

verify_signature() {
  if $skip_signature; then
    warn_unverified '--skip-signature is set'
  elif [ -z "$keys$EMBEDDED_KEY" ]; then
    warn_unverified 'this script is from an unsigned release, and --publisher-key is not set'
  elif ! can_verify_signatures; then
    fail 'cannot verify the signature: install minisign or OpenSSL 3, or use --skip-signature'
  else
    fetch SHA256SUMS.minisig 'put it beside SHA256SUMS, or use --skip-signature for an unsigned release'
    for key in ${keys:-$EMBEDDED_KEY}; do
      if is_signed_with "$key" "$dir/SHA256SUMS"; then
        echo "verified the signature with the key $key" >&2
        return
      fi
    done
    fail "the signature of SHA256SUMS does not match the key${keys:- $EMBEDDED_KEY}; nothing was installed"
  fi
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
  echo "installing $*" >&2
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
  from=${MINIK8S_INSTALL_FROM:-} binary_only=false dry_run=false skip_signature=false keys=''
  # Takes out this script's options, and leaves the others in order.
  previous=
  for argument; do
    shift
    case $previous:$argument in
    --from:*) from=$argument ;;
    --publisher-key:*) add_key "$argument" ;;
    --release-key:* | "$previous":--release-key=*)
      add_key_files "${argument#--release-key=}"
      set -- "$@" "$argument"
      ;;
    "$previous":--from | "$previous":--publisher-key) ;;
    "$previous":--publisher-key=*) add_key "${argument#--publisher-key=}" ;;
    "$previous":--skip-signature) skip_signature=true ;;
    "$previous":--from=*) from=${argument#--from=} ;;
    "$previous":--binary-only) binary_only=true ;;
    "$previous":--dry-run) dry_run=true ;;
    "$previous":-h | "$previous":--help) usage && exit ;;
    *) set -- "$@" "$argument" ;;
    esac
    previous=$argument
  done
  [ "$previous" != --from ] || fail '--from needs a directory or a URL'
  case $previous in --publisher-key | --release-key) fail "$previous needs a value" ;; esac
  [ -n "$keys" ] || [ -z "${MINIK8S_RELEASE_KEY:-}" ] || add_key_files "$MINIK8S_RELEASE_KEY"
  ! $skip_signature || [ -z "$keys" ] || fail '--skip-signature cannot be used with --publisher-key or --release-key'
  if [ -z "$from" ]; then
    [ -f "$0" ] || fail 'set --from to the directory or URL that has the release files'
    from=$(dirname -- "$0")
  fi
  from=${from%/}
  ! $dry_run || set -- --dry-run "$@"
  ! $binary_only || [ $# = 0 ] || fail '--binary-only takes only --from, --publisher-key and --skip-signature'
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
  verify_signature
  fetch "$binary"
  verify "$binary"
  mv "$dir/$binary" "$dir/minik8s"
  chmod 755 "$dir/minik8s"

  $dry_run || ! $is_root || install_packages
  if $binary_only; then
    if [ -x "$bin_dir/minik8s" ] && cmp -s "$dir/minik8s" "$bin_dir/minik8s" 2>/dev/null; then
      echo "$bin_dir/minik8s is this binary already"
    else
      mv "$dir/minik8s" "$bin_dir/minik8s"
      echo "installed $bin_dir/minik8s"
    fi
    if $is_root; then link_for_sudo; else advise_user; fi
  else
    "$dir/minik8s" install "$@"
  fi
}

# Last, so that a truncated download runs nothing.
main "$@"
