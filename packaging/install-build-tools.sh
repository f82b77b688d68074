#!/bin/sh
# Installs what the static program and the images need on Debian or Ubuntu, besides Rust, a C compiler and make. The arguments are
# the architectures to build for: amd64, arm64, or both. The Dockerfile and the release workflow run it.
set -eu

packages="ca-certificates debian-archive-keyring"
for architecture; do
    case $architecture in
    amd64) machine=x86_64 ;;
    arm64) machine=aarch64 ;;
    *)
        echo "Larder is not built for '$architecture'. Choose amd64 or arm64." >&2
        exit 1
        ;;
    esac
    if [ "$architecture" != "$(dpkg --print-architecture)" ]; then
        # The emulator runs the finished program, which prints its own sample configuration.
        packages="$packages gcc-$(echo $machine | tr _ -)-linux-gnu libc6-dev-$architecture-cross qemu-user-static"
    fi
    target=$machine-unknown-linux-gnu
    [ -d "$(rustc --print target-libdir --target $target)" ] || rustup target add $target
done

as_root=
[ "$(id -u)" = 0 ] || as_root=sudo
$as_root apt-get -o Acquire::Retries=5 update -qq
# shellcheck disable=SC2086 # The list is to be split.
$as_root env DEBIAN_FRONTEND=noninteractive apt-get -o Acquire::Retries=5 install -y -qq --no-install-recommends $packages
