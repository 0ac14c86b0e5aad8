name: ci
on: [push, pull_request]
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # tests/e2e/upgrade builds the last release.
          fetch-depth: 0
      - run: rustup update stable
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # tests/e2e/real installs torch twice, which needs 15 GB.
      - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      # Some tests need root, and a skipped test fails in CI. A push gets the slow tests, too.
      - run: sudo -E env "PATH=$PATH" bash .ci/run ${{ github.event_name == 'push' && '--all' || '' }}
