# The linters and the first tier of tests. The release workflow calls this one for a tag.
name: CI

on:
  push:
    branches: ['**']
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # The tests start containers, whose overlays cannot lie on an overlay.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/test-host
      - run: rustup component add clippy rustfmt
      - run: .ci/run
