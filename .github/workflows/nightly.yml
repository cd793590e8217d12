# Runs the gate and all lanes each night. These runners have no cgroup v1, so the run names `kubernetes` as not run.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    container:
      image: debian:12
      # The tests kill processes, whose children must be reaped.
      options: --init
    timeout-minutes: 350
    env:
      XDG_CACHE_HOME: /var/cache
    steps:
      - name: Install Git
        run: |
          apt-get update -q && apt-get install -qy --no-install-recommends ca-certificates git
          git config --global --add safe.directory '*'
      - uses: actions/checkout@v5
        with:
          # The lane `upgrade` builds the commit of the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: /var/cache/granary-ci/releases
          key: release-${{ hashFiles('.ci/upgrade') }}
      - run: .ci/run all
