name: long runs

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  accept:
    # Each part has its own machine, because the parts measure time.
    strategy:
      fail-fast: false
      matrix:
        part: [crates, address, cluster, founding, meetings, operation, traffic, rehearsal, packages, deploy, hosters, proofs, core-drills, wan-drills, region-drills, provider-drills, lab-drills, other-drills, fuzz, models, simulation]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD"
      - run: cargo xtask accept --long ${{ matrix.part }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: ${{ matrix.part }}
          path: target/reports
