# Builds the files of a release for a tag, and attaches them to a draft. See docs/contributing/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-slim-bookworm
      # The demo creates cgroups and mounts, and its work directory cannot be on overlayfs.
      options: --privileged --cgroupns=host --init
      volumes:
        - /var/tmp
        - /dev:/dev
    env:
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_PARAMETERS: "'safe.directory=*'"
      PROFFER_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - run: apt-get update -q && apt-get install -q -y --no-install-recommends git
      - uses: actions/checkout@v5
      - run: .ci/install release
      - run: PATH=$PWD/target/zig/bin:$PATH packaging/release --tag "$GITHUB_REF_NAME"
      - run: tests/installs target/release-files
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error

  # Only this job may write, and it runs no code of the build.
  attach:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      - run: sha256sum --check --strict SHA256SUMS
      - run: >-
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Proffer ${GITHUB_REF_NAME#v}"
          --notes "Before you upgrade, read $GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/docs/upgrades.md"
          ./*
