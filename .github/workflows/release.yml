# Builds and tries the packages, and keeps them with the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  api:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup update stable && cargo install --locked cargo-semver-checks
      # Without `minor`, a step from 0.2 to 0.3 would be allowed to break anything.
      - run: cargo semver-checks -p gpuvine --baseline-rev 82c8a0c3 --release-type minor
  packages:
    strategy:
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable && pipx install uv
      - run: packaging/build
      - if: runner.os == 'macOS'
        run: uv tool run --from dist/*arm64.whl gpuvine doctor
      - if: runner.os == 'Linux'
        run: |
          sudo apt-get update
          sudo apt-get install -y debian-archive-keyring debootstrap libc6-arm64-cross qemu-user-static systemd-container
          sudo env "PATH=$PATH" "HOME=$HOME" tests/packages/run
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.os }}
          path: dist/
