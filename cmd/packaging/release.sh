#!/bin/bash
# Checks and publishes a release. Run it through make: see docs/contributing/releasing.md.
#
# usage: release.sh check-tag | verify DIR ARCH... | publish DIR
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

tag=v$version
notes=docs/releases/$version.md

check_tag() {
  [ "${TAG:-$tag}" = "$tag" ] || fail "the tag $TAG does not match the version in Cargo.toml: expected $tag"
  [ "$(git rev-parse --quiet --verify "refs/tags/$tag^{commit}")" = "$(git rev-parse HEAD)" ] ||
    fail "the checked-out commit does not have the tag $tag"
  git diff --quiet HEAD || fail 'the working tree has uncommitted changes'
  [ -s "$notes" ] || fail "the release notes are missing: write $notes"
  [ -n "${MINIK8S_PUBLISHER_KEY:-}" ] || fail "set MINIK8S_PUBLISHER_KEY to the publisher's public key"
  echo "$tag matches the version, and has release notes"
}

verify() { # DIR ARCH...
  local key arch file
  [ -f "$1/SHA256SUMS.minisig" ] || fail "$1 is not signed: run \`make dist-sign SIGNING_KEY=FILE\`"
  cd "$1"
  key=${MINIK8S_PUBLISHER_KEY:-$(sed -n 2p minisign.pub)}
  minisign -V -H -q -P "$key" -m SHA256SUMS || fail "the signature of $1/SHA256SUMS does not match the publisher's key"
  (GLOBIGNORE=SHA256SUMS:SHA256SUMS.minisig && sha256sum -- *) | diff SHA256SUMS - ||
    fail "the files in $1 differ from SHA256SUMS"
  grep -qxF "EMBEDDED_KEY=$key" install.sh || fail "$1/install.sh lacks the publisher's key"
  [ -s minik8s-manual.tar.gz ] || fail "$1/minik8s-manual.tar.gz is missing"
  for arch in "${@:2}"; do
    for file in minik8s-{linux-"$arch"{,.deb,.rpm},image-"$arch".tar,sbom-"$arch".cdx.json,notices-"$arch".txt}; do
      [ -s "$file" ] || fail "$1/$file is missing"
    done
    require_key_in_binaries "$key" "minik8s-linux-$arch"
    grep -qF "$version+$commit" "minik8s-linux-$arch" ||
      fail "$1/minik8s-linux-$arch is not a build of $version+$commit"
  done
  [ "$(jq -r '"\(.version)+\(.commit)"' release.json)" = "$version+$commit" ] ||
    fail "$1/release.json does not describe $version+$commit"
  echo "$1 has minik8s $version+$commit for ${*:2}, signed with $key"
}

publish() { # DIR
  local url flags=(--verify-tag --title "minik8s $version")
  [[ $version != *-* ]] || flags+=(--prerelease)
  # Links that are relative to the notes would break on the release's page.
  url=$(gh api 'repos/{owner}/{repo}' --jq .html_url)
  sed -E "s|\]\(([^):#][^):]*)\)|]($url/blob/$tag/${notes%/*}/\1)|g" "$notes" >"$dir/notes.md"
  gh release create "$tag" "${flags[@]}" --notes-file "$dir/notes.md" "$1"/*
}

case ${1:-} in
check-tag) check_tag ;;
verify) verify "${@:2}" ;;
publish) publish "${@:2}" ;;
*) fail 'usage: release.sh check-tag | verify DIR ARCH... | publish DIR' ;;
esac
