# Builds, tests, signs and publishes a tag. docs/contributing/releasing.md lists the variables and secrets.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

concurrency: release-${{ github.ref }}

env:
  TAG: ${{ github.ref_name }}
  MINIK8S_PUBLISHER_KEY: ${{ vars.MINIK8S_PUBLISHER_KEY }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      # The tests start containers, whose overlays cannot lie on an overlay.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make check-tag
      - run: make advisories
      - run: make test
      - run: make simulate
      - run: make upgrade-test

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make check-tag
      - run: make dist
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v4
        with:
          name: unsigned
          path: dist

  # Only this job has the secret key. It runs no build script of a dependency, and nothing that was built.
  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.95-bookworm
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/download-artifact@v5
        with:
          name: unsigned
          path: dist
      - name: Run make dist-sign
        run: |
          secrets=$(mktemp -d)
          trap 'rm -r "$secrets"' EXIT
          printf '%s\n' "$KEY" >"$secrets/key"
          printf '%s\n' "$PASSWORD" >"$secrets/password"
          unset KEY PASSWORD
          make dist-sign SIGNING_KEY="$secrets/key" SIGNING_PASSWORD_FILE="$secrets/password"
        env:
          KEY: ${{ secrets.SIGNING_KEY }}
          PASSWORD: ${{ secrets.SIGNING_PASSWORD }}
      - run: make dist-verify
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
