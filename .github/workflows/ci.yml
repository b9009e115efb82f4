# Each job only calls stages of .ci/run. docs/contributing/ci.md describes them.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      # The tests create cgroups, mounts and network namespaces.
      options: --privileged --cgroupns=host --init
      env:
        # The checkout belongs to another user than the container's.
        GIT_CONFIG_PARAMETERS: "'safe.directory=*'"
        PROFFER_CACHE: /var/cache/proffer-ci
    strategy:
      fail-fast: false
      matrix:
        # One job checks a change, so that its stages share one build.
        arguments: >-
          ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name)
          && '["--budget=300"]'
          || '["audit", "releases", "fuzz", "targets", "long", "measure"]') }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The selection of stages reads the history, and some stages build released commits.
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: |
            /var/cache/proffer-ci
            /var/tmp/proffer-programs
            /usr/local/cargo/registry
            /root/.m2
          key: ci-${{ matrix.arguments }}-${{ github.sha }}
          restore-keys: ci-${{ matrix.arguments }}-
      - run: .ci/run ${{ matrix.arguments }}
