name: Gate
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"] # OLDEST_SUPPORTED and NEWEST_SUPPORTED in ./splitbrain
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # Some tests use earlier releases.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Allow user namespaces, and the inspection of containers
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 kernel.yama.ptrace_scope=0
      - name: Keep the stores' packages from starting their services
        run: |
          printf '#!/bin/sh\nexit 101\n' | sudo tee /usr/sbin/policy-rc.d
          sudo chmod +x /usr/sbin/policy-rc.d
      - run: .ci/run
      # The launcher looks for another Python if it does not support the one in PATH.
      - name: Check which Python ran the tests
        run: .venv-selftest/bin/python --version | grep -F "Python ${{ matrix.python }}."
