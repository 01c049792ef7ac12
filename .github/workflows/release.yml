# Publishes a tag: the apt repository on GitHub Pages, the image in GitHub's registry, and all files as
# a release. CONTRIBUTING.md lists what the repository needs for it.
name: release

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']

permissions: {}

# Each run rebuilds the apt repository from the earlier releases, so two must not overlap.
concurrency: release

defaults:
  run:
    shell: bash # with pipefail

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    environment: release
    permissions:
      contents: write
      packages: write
      pages: read
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Go takes the version from the tag.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: '1.26'
          check-latest: true # for the security fixes of the standard library
          cache: false
      - id: pages
        uses: actions/configure-pages@v5
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install -y apt-utils gpg gpg-agent jq e2fsprogs xfsprogs skopeo
      - name: Download the earlier packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh api --paginate "repos/$GITHUB_REPOSITORY/releases" \
            --jq '.[] | select((.draft or .prerelease | not) and any(.assets[]; .name | endswith(".deb"))) | .tag_name' |
            xargs -r -n 1 gh release download --pattern '*.deb' --dir bin/release/apt/pool
      - name: Build and sign
        env:
          PRIVATE_KEY: ${{ secrets.APT_SIGNING_KEY }}
          APT_URL: ${{ steps.pages.outputs.base_url }}
        run: |
          [[ -n $PRIVATE_KEY ]] || { echo "the environment release has no secret APT_SIGNING_KEY; see CONTRIBUTING.md" >&2; exit 1; }
          gpg --batch --import <<<"$PRIVATE_KEY"
          unset PRIVATE_KEY
          key=$(gpg --with-colons --list-secret-keys | awk -F : '$1 == "fpr" && !seen++ { print $10 }')
          make release SIGNING_KEY="$key"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: bin/release/apt
      - name: Publish the image and the files
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
        run: |
          [[ -n $REGISTRY ]] || { echo "the environment release has no variable IMAGE_REGISTRY; see CONTRIBUTING.md" >&2; exit 1; }
          version=${GITHUB_REF_NAME#v}
          skopeo login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<<"$GH_TOKEN"
          skopeo copy "oci-archive:bin/release/$version/cairn-image-$version-amd64.tar" "docker://$REGISTRY/${GITHUB_REPOSITORY,,}:$version"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes." "bin/release/$version"/*

  apt:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
