# A job for run.sh, which starts a cluster and runs a script.
on:
  workflow_dispatch:
    inputs:
      binary: {default: minik8s}
      sha256: {default: ''}
      publisher-key: {default: ''}
      name: {default: ci}
      sudo: {default: 'false'}
      from: {default: ''}
      args: {default: ''}
      script: {default: 'true'}

jobs:
  script:
    runs-on: self-hosted
    steps:
      - id: cluster
        uses: ./.github/actions/cluster
        with:
          binary: ${{ inputs.binary }}
          sha256: ${{ inputs.sha256 }}
          publisher-key: ${{ inputs.publisher-key }}
          name: ${{ inputs.name }}
          sudo: ${{ inputs.sudo }}
          from: ${{ inputs.from }}
          args: ${{ inputs.args }}
      - run: |
          curl --fail --silent --show-error --output /dev/null "http://$REGISTRY/v2/"
          test "$(stat --format %a "$KUBECONFIG")" = 600
          test "$HTTP_PORT" -lt "$HTTPS_PORT"
          eval "$SCRIPT"
        env:
          REGISTRY: ${{ steps.cluster.outputs.registry }}
          HTTP_PORT: ${{ steps.cluster.outputs.http-port }}
          HTTPS_PORT: ${{ steps.cluster.outputs.https-port }}
          SCRIPT: ${{ inputs.script }}
