# Tests the project and builds the Debian package, the tarball and the image, natively on x86-64 and on arm64, with
# profile-guided optimization. It then runs the Helm chart with that image in a Kubernetes cluster.
# For a tag such as v1.2.3, it attaches them and the Helm chart to a draft release.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init # for io_uring, mounts and network namespaces
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2 # installs Node.js 26, Helm, a Kubernetes API server, and the Redis 8 and Valkey peers
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: matrix.architecture == 'amd64'
        run: .ci/run
      # What emulation cannot show: memory ordering and io_uring. The differential tests expect the long double of Redis on x86-64.
      - if: matrix.architecture == 'arm64'
        run: |
          tools/test.sh -q -n 6 tests/blackbox/transaction tests/blackbox/persistence tests/blackbox/replication
          cargo test --locked --no-fail-fast
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs-${{ matrix.architecture }}
          path: target/test-logs

  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04, image: slotwise-image }
          - { architecture: arm64, runner: ubuntu-24.04-arm, image: slotwise-image-arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches Cargo.toml
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the packages on Debian 12, the image's base
        run: |
          # Docker's default seccomp profile forbids io_uring, so the training run would only use epoll.
          docker run --rm --security-opt seccomp=unconfined --volume "$PWD:/source" --workdir /source rust:1.100.1-bookworm sh -ec '
            apt-get update
            apt-get install -y --no-install-recommends redis-tools
            rustup component add llvm-tools
            tools/build-pgo.sh
            tools/package.sh'
          sudo chown -R "$(id -u)" target
      - name: Build the image from the same binaries
        run: tools/image.sh --program target/release/slotwise
      - name: Test the image under Docker
        run: |
          docker run --detach --name slotwise --volume "$RUNNER_TEMP/data:/data" slotwise --appendonly yes
          timeout 60 sh -c 'until docker exec slotwise redis-cli -e set key value; do sleep 1; done'
          docker restart slotwise
          timeout 60 sh -c 'until docker exec slotwise redis-cli get key | grep -x value; do sleep 1; done'
          docker stop slotwise
      - name: Test the package under systemd
        run: |
          sudo apt-get install -y ./target/slotwise_*.deb
          slotwise-cli -e ping
          sudo systemctl start slotwise-sentinel
          slotwise-cli -e -p 26379 ping
          sudo apt-get purge -y slotwise
      - name: Collect the artifacts
        run: |
          mkdir dist
          cp target/slotwise_*.deb target/slotwise-*.tar.gz dist
          gzip <target/slotwise-image.tar >dist/${{ matrix.image }}.tar.gz
      - name: Package the Helm chart
        if: matrix.architecture == 'amd64'
        run: helm package deploy/helm/slotwise --destination dist
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.architecture }}
          path: dist

  kubernetes:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      KUBECONFIG: ${{ github.workspace }}/target/kubeconfig
      SLOTWISE_IMAGE: slotwise:candidate
    steps:
      - uses: actions/checkout@v4
      - run: tools/install-test-deps.sh --python
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - uses: helm/kind-action@v1
        with:
          cluster_name: kind
          kubeconfig: ${{ env.KUBECONFIG }}
      - uses: actions/download-artifact@v4
        with:
          name: release-amd64
          path: dist
      - name: Load the image
        run: |
          docker load --input dist/slotwise-image.tar.gz
          docker tag slotwise:latest "$SLOTWISE_IMAGE"
          kind load docker-image "$SLOTWISE_IMAGE"
      - name: Load the image and the chart of the previous release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          tag=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1 --json tagName --jq '.[].tagName')
          if [ -z "$tag" ]; then
            echo "::warning::No release is published, so the scenario upgrades from the current chart."
            exit
          fi
          gh release download "$tag" --pattern slotwise-image.tar.gz --pattern '*.tgz' --dir previous
          docker load --input previous/slotwise-image.tar.gz
          docker tag slotwise:latest slotwise:previous
          kind load docker-image slotwise:previous
          {
            echo "SLOTWISE_PREVIOUS_IMAGE=slotwise:previous"
            echo "SLOTWISE_PREVIOUS_CHART=$PWD/previous/slotwise-${tag#v}.tgz"
          } >>"$GITHUB_ENV"
      - name: Run the operator's scenario
        run: target/venv/bin/pytest -n 3 -rA tests/kubernetes

  release:
    if: github.ref_type == 'tag'
    needs: [test, build, kubernetes]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
          merge-multiple: true
          path: dist
      - run: sha256sum slotwise* >SHA256SUMS
        working-directory: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}
