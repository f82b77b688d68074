# A tag such as v1.2.3 makes a release. contributing/releases.md has the same commands for your own machine.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  # It runs the build scripts of other projects, so it has no right to publish.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # For mdBook.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - run: rustup toolchain install
      - run: packaging/install-build-tools.sh amd64 arm64
      - run: cargo xtask release --tag "$GITHUB_REF_NAME" --source "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --image "$IMAGE"
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/publish
          if-no-files-found: error
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site

  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/publish
      # skopeo, Helm and the attestations all read Docker's logins.
      - run: echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
      - id: pushed
        run: packaging/publish.sh target/publish "$IMAGE" >> "$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: target/publish/SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.pushed.outputs.image }}
          subject-digest: ${{ steps.pushed.outputs.production }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.pushed.outputs.image }}
          subject-digest: ${{ steps.pushed.outputs.compat }}
          push-to-registry: true
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes target/publish/*

  manual:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deployed.outputs.page_url }}
    steps:
      - id: deployed
        uses: actions/deploy-pages@v5
