# shellcheck shell=sh
# Copied from cmd/packaging/install.sh, because users take each without the other. A test compares them.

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
