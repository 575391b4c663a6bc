# Builds a release on each architecture and publishes it, for a tag such as v1.2.3.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Packages need a C library as new as the builder's, so build on Debian 12.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - name: Check that the tagged commit has the tag's version
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          release/set-version "${GITHUB_REF_NAME#v}"
          git diff --exit-code
      - run: make release OUT=/tmp/release REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
      - name: Run a job from the package
        run: packages/try ~/.cache/tiderace/target/release
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: /tmp/release
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v4
        with:
          path: /tmp/built
      - name: Push images and charts
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          release/publish "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" /tmp/release /tmp/built/*/*
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes /tmp/release/*
