# Builds and tests the artifacts, and attaches them to the run. Publishing them is a manual step.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  artifacts:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup target add aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf
      - run: cargo xtask release --tag "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: thane-${{ github.ref_name }}
          path: target/artifacts
          if-no-files-found: error
