# Builds the files of a release for each tag, and keeps them with the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools
        run: |
          rustup toolchain install 1.95 --profile minimal --component llvm-tools --target aarch64-unknown-linux-gnu
          rustup default 1.95
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends dpkg-dev podman python3-venv redis-tools \
            gcc-aarch64-linux-gnu libc6-dev-arm64-cross
          micromamba create --yes --prefix "$RUNNER_TEMP/tools" --channel conda-forge kubernetes-helm
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
          cargo install --locked cargo-deb --version 3.8.0
      - name: Check that the tag names this version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid --package quorate | sed 's/.*[#@]//')"
      - run: scripts/release.sh
      - uses: actions/upload-artifact@v4
        with:
          name: quorate-${{ github.ref_name }}-x86_64-linux
          path: target/release-files
          if-no-files-found: error
      - uses: actions/upload-artifact@v4
        with:
          name: quorate-${{ github.ref_name }}-arm64-linux
          path: target/release-files/arm64
          if-no-files-found: error
