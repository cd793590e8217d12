# Builds the packages of a release for each platform, and keeps them as artifacts of the run. Publishes nothing.
name: packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  package:
    name: ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        # An old Ubuntu, because the program needs the version of glibc that it was built with, or a newer version.
        include:
          - { platform: linux-x86_64, runner: ubuntu-22.04, profile: trained, parts: wheels archive image chart }
          - { platform: linux-aarch64, runner: ubuntu-22.04-arm, profile: trained, parts: wheels archive image }
          - { platform: darwin-x86_64, runner: macos-15-intel, profile: release, parts: wheels archive }
          - { platform: darwin-arm64, runner: macos-15, profile: release, parts: wheels archive }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - run: deploy/package --profile ${{ matrix.profile }} ${{ matrix.parts }}
      - run: deploy/wheel/check
      - uses: actions/upload-artifact@v6
        with:
          name: granary-${{ matrix.platform }}
          path: target/dist
          if-no-files-found: error
