# Each job only calls stages of .ci/run. docs/contributing/ci.md describes them.
# .ci/fresh-root reads the volumes, variables and steps of this file, so each keeps to one line.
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
      image: rust:1.95-slim-bookworm
      # The tests create cgroups, mounts and network namespaces. The sysctls restore defaults that Docker changes.
      options: >-
        --privileged --cgroupns=host --init
        --sysctl net.ipv4.ip_unprivileged_port_start=1024 --sysctl net.ipv6.conf.all.disable_ipv6=0
      volumes:
        # The container's root is overlayfs, which cannot hold the writable layer of a task's image.
        - /tmp
        - /var/tmp
        # New loop devices appear only in the host's /dev.
        - /dev:/dev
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
          || '["audit", "releases", "installs", "fuzz", "targets", "long", "measure"]') }}
    steps:
      # Ubuntu denies ordinary users the namespaces that rootless agents need.
      - if: runner.environment == 'github-hosted'
        run: echo 0 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns
      # Without Git, the checkout would have no history.
      - run: apt-get update -q && apt-get install -q -y --no-install-recommends git zstd
      - uses: actions/checkout@v5
        with:
          # The selection of stages reads the history, and some stages build released commits.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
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
