# The tests of `make test-windows`, on real Windows and macOS.
name: platforms
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: platforms-${{ github.ref }}
  cancel-in-progress: true

jobs:
  windows:
    runs-on: windows-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          fetch-depth: 0 # the tests take earlier releases from the history
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: ${{ matrix.python }}
      - name: Install holdfast for Windows
        run: |
          python -m venv .venv
          .venv\Scripts\python -m pip install --editable . --requirement tests/platforms/requirements.txt
      # Redis has no build for Windows. Version 1 of WSL shares 127.0.0.1 with Windows, without a relay between them.
      - name: Install the servers in WSL
        run: |
          wsl --set-default-version 1
          wsl --install Ubuntu-26.04 --web-download --no-launch
          wsl --distribution Ubuntu-26.04 --user root --exec sh -c 'apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends redis-server postgresql python3-psycopg'
      - name: Test
        run: >
          wsl --distribution Ubuntu-26.04 --user root --exec env PYTHONPATH=src python3 -m tests.platforms.server_host
          .venv/Scripts/python.exe -m pytest -p tests.platforms.selection -p tools.no_skips -n 3

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          fetch-depth: 0 # the tests take earlier releases from the history
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: ${{ matrix.python }}
      - name: Install holdfast and the servers
        run: |
          python -m pip install --editable . --requirement tests/platforms/requirements.txt
          brew install redis postgresql@17
          echo "HOLDFAST_POSTGRES_PROGRAMS=$(brew --prefix postgresql@17)/bin" >>"$GITHUB_ENV"
      - run: python -m pytest -p tests.platforms.selection -p tools.no_skips -n 3
