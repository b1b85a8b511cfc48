# Build the artifacts for a tag and attach them to a draft release, which a maintainer then publishes.
# The last three jobs are skipped until the owner enables them; see docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/check.yml

  build:
    name: make release
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The build requires root on Debian, where apt trusts the Debian archive keys.
    container:
      image: debian:12
      # mmdebstrap and buildah mount file systems. buildah's overlays are in /tmp, which must not be an overlay itself.
      options: --privileged --volume /tmp
    steps:
      # The build reads the commit, and checkout creates .git only if git is present. Other tools install on demand.
      - name: Install git, make and Python
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates debian-archive-keyring git gpg make python3-venv
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag matches the version
        run: test "$GITHUB_REF_NAME" = "v$(packaging/check-release.sh)"
      - run: make release
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # Only this job and the following ones have write access, and they do not run code from the project or its dependencies.
  attach:
    name: Attach the files to a draft release
    needs: [check, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      attestations: write
      id-token: write # identifies this workflow in the provenance
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      - name: Pack the apt repository, because release assets cannot be directories
        run: tar --create --gzip --remove-files --file apt.tar.gz apt
      - name: Attest the build provenance
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3.0.0
        with:
          subject-path: ./*
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          NOTES: >-
            CHANGELOG.md lists the changes. The Debian packages are in apt.tar.gz.
            Unpack it before you run `sha256sum --check SHA256SUMS`.
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "$NOTES" ./*

  pypi:
    name: Publish the wheel
    needs: attach
    # A tag such as v1.2.0-2 is a new revision of the Debian packages, with the same wheel.
    if: vars.PUBLISH_PYPI == 'true' && !contains(github.ref_name, '-')
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      id-token: write # for trusted publishing
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist
      - name: Select the wheel and the source distribution
        run: install -D --target-directory python ./*.whl "replicad-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: pypa/gh-action-pypi-publish@ed0c53931b1dc9bd32cbe73a98c7f6766f8a527e # v1.13.0
        with:
          packages-dir: python

  images:
    name: Publish the container images
    needs: attach
    if: vars.PUBLISH_IMAGES == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist
      - name: Push the images to the GitHub container registry
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for file in ./*-image.tar.gz; do docker load --input "$file"; done
          for name in replicad replicad-archive; do
            image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/$name:${GITHUB_REF_NAME#v}
            docker tag "$name:latest" "$image"
            docker push "$image"
          done

  site:
    name: Publish the documentation
    needs: attach
    if: vars.PUBLISH_DOCS == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: github-pages
    permissions:
      pages: write
      id-token: write # identifies this workflow to GitHub Pages
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: docs # from check.yml
          path: site
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: site
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
