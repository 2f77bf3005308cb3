# Tries the action with a binary of `make dist`. `make action-test` runs this job without GitHub.
name: Cluster action

on:
  workflow_dispatch:
    inputs:
      binary:
        description: URL of minik8s-linux-amd64
        required: true
      sha256:
        description: Its checksum, from SHA256SUMS
        required: true

permissions:
  contents: read

jobs:
  save-and-clone:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
      - name: Install pasta, which clones need
        run: command -v pasta || { sudo apt-get update && sudo apt-get install --yes passt; }

      - id: original
        uses: ./.github/actions/cluster
        with:
          binary: ${{ inputs.binary }}
          sha256: ${{ inputs.sha256 }}
          sudo: true
          nodes: 2
      - name: Save the cluster
        run: |
          kubectl create configmap saved
          sudo "$BINARY" dev save --name ci "$RUNNER_TEMP/cluster.tar"
          kubectl delete configmap saved
        env:
          BINARY: ${{ steps.original.outputs.binary }}

      - uses: ./.github/actions/cluster
        with:
          binary: ${{ steps.original.outputs.binary }}
          sudo: true
          name: clone
          from: ${{ runner.temp }}/cluster.tar
      - name: Check the clone
        run: |
          kubectl get configmap saved
          test "$(kubectl get nodes --output name | wc -l)" = 2
