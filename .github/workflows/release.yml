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
  ci:
    uses: ./.github/workflows/ci.yml

  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.95-bookworm
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make signing-setup check-tag advisories
      - id: list
        shell: bash
        run: e2e/verify/run.sh --list | jq --raw-input --raw-output --null-input '"suites=\([inputs])"' >>"$GITHUB_OUTPUT"

  build:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make dist
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v4
        with:
          name: unsigned
          path: dist

  # The second tier, on the files that will be published. All suites in turn would exceed a job's time limit.
  verify:
    needs: [check, build]
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.check.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      CARGO_INCREMENTAL: 0
      SUITE: ${{ matrix.suite }}
    container:
      image: rust:1.95-bookworm
      # The tests start containers, whose overlays cannot lie on an overlay.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # `make compat` builds the previous release from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/test-host
      - uses: actions/download-artifact@v5
        with:
          name: unsigned
          path: dist
      # An artifact keeps no permissions.
      - run: chmod +x dist/install.sh dist/minik8s-linux-amd64 dist/minik8s-linux-arm64
      - run: install -D dist/minik8s-linux-amd64 target/published/minik8s
      - run: make verify SUITES="$SUITE" BINARY="$PWD/target/published/minik8s"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.suite }}
          path: |
            target/verify
            target/e2e/results

  # Only this job has the secret key. It runs no build script of a dependency, and nothing that was built.
  publish:
    needs: [ci, build, verify]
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
