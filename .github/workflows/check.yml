# These jobs run in parallel. .ci/run also tests the packages and the Ansible roles on Debian hosts.
name: Check

on:
  pull_request:
  push:
    branches: [main]
  workflow_call: # from release.yml

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: make check, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        # The newest version skips the generated protobuf check, because our protoc has no wheel for it.
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0e869d46889d02405 # v6.2.0
        with:
          python-version: ${{ matrix.python }}
      - run: make --keep-going check
      - run: scripts/test_oldest.sh
        if: matrix.python == '3.11'

  integration:
    name: make test-cluster
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          fetch-depth: 0 # the upgrade tests run the previous release
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0e869d46889d02405 # v6.2.0
        with:
          python-version: "3.13"
      # `make test-programs` requires Debian. Tests that need a missing program are skipped.
      - run: sudo scripts/apt_install.sh faketime prometheus nginx-light
      - run: make test-cluster

  packages:
    name: Install the packages on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo scripts/apt_install.sh debhelper python3-venv
      - run: make deb
      - run: sudo apt-get install --yes ./build/deb/*.deb
      - name: Run a three-node cluster under systemd
        run: sudo env AUTOPKGTEST_TMP="$RUNNER_TEMP" packaging/debian/tests/cluster

  docs:
    name: make docs
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: actions/setup-python@a309ff8b426b58ec0e2a45f0e869d46889d02405 # v6.2.0
        with:
          python-version: "3.11"
      - run: make docs
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: docs
          path: build/docs
          if-no-files-found: error
