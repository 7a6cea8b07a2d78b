# The same two commands as .ci/run.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      commands:
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.command == 'npm run test:release' && 150 || 40 }}
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(inputs.commands || '["npm test", "npm run test:system"]') }}
    # The system suites install Debian's packages. The tests create namespaces and cgroups.
    container:
      image: node:24-bookworm
      options: --privileged --init --cgroupns host --volume /lib/modules:/lib/modules:ro
    env:
      # The runner has no cgroup v1 freezer, which the real Mesos needs, so that suite is skipped.
      REQUIRE_FEATURES: root,ebpf,nftables,conntrack,strace,cni-plugins,zookeeper,docker,engines,prometheus,systemd,loop,chromium,shells,uml,qemu,knot,dnsperf
    steps:
      - uses: actions/checkout@v4
      - name: Install rustup
        run: |
          curl --proto '=https' -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain none
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ strategy.job-index }}
          path: .build/logs
          include-hidden-files: true
