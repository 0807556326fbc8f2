# Everything that `make test-all` runs: each test on every engine and deployment, the slow ones too, with the newest and
# with the lowest versions of all dependencies, 200 seeds of each protocol, and the newest and the oldest servers.
# Every night. No release waits for it.
name: all
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        target: [test-newest, test-lowest, test-servers, sim]
    container:
      image: python:3.14-bookworm
      options: --privileged # tests/network makes network and mount namespaces
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          fetch-depth: 0 # the tests take earlier releases from the history
      - name: What tools/servers.sh needs for programs that Debian lacks
        run: curl -fsSL https://micro.mamba.pm/api/micromamba/linux-64/latest | tar -xj -C /usr/local bin/micromamba
      - name: What tools/server_versions.sh needs
        if: matrix.target == 'test-servers'
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends maven
      - run: make servers ${{ matrix.target }}
        env:
          CI: "true"
