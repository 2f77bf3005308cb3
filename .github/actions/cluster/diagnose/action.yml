name: Diagnose the minik8s cluster
description: A post step of the action in the parent directory.

inputs:
  name:
    description: Name of the cluster.
    required: true
  sudo:
    description: Whether the cluster runs through sudo.
    required: true

runs:
  using: node24
  main: index.cjs
  post: index.cjs
  # A job that times out counts as cancelled.
  post-if: failure() || cancelled()
