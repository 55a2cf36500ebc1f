# Runs every check on pull requests and on main, and the soak's random tests once a week.
name: Test

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * 6"

permissions:
  contents: read

concurrency:
  group: test-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 90 }}
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init # for io_uring, mounts and network namespaces
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # installs Node.js 26, Helm, a Kubernetes API server, and the Redis 8 and Valkey peers
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: github.event_name != 'schedule'
        run: .ci/run
      - if: github.event_name == 'schedule'
        run: tools/soak.sh simulations servers fuzz
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/*-logs
