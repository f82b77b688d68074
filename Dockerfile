# Builds both tags of the image from a clone, with Docker or podman, in 2 GiB of memory:
#
#     docker build -t larder .
#     docker build -t larder:compat --target compat .
#
# Add `--platform linux/amd64` or `linux/arm64` for the other architecture, which needs buildx. The compiler still runs natively.
# podman 4.3 must then be told this machine's own platform, as in `--build-arg COMPILER_PLATFORM=linux/amd64`.
#
# `cargo xtask package` takes its two Containerfiles from the last two stages, so the images are defined only here.

# Another image must be based on Debian or Ubuntu, and have cargo, a C compiler and make.
ARG RUST_IMAGE=docker.io/library/rust:1.95.0-bookworm
# Without buildx, Docker has no BUILDPLATFORM and no cache mounts. podman 4.3 would refuse this default in the line FROM itself.
ARG COMPILER_PLATFORM=${BUILDPLATFORM:-linux}

FROM --platform=$COMPILER_PLATFORM $RUST_IMAGE AS build
# It is empty without buildx, and in podman when Compose asks for the build.
ARG TARGETARCH
WORKDIR /source
COPY rust-toolchain.toml packaging/install-build-tools.sh ./
RUN sh install-build-tools.sh "${TARGETARCH:-$(dpkg --print-architecture)}"
COPY . .
RUN cargo xtask images --target "${TARGETARCH:-$(dpkg --print-architecture)}" && \
    mv target/package /images && \
    rm -r target /images/*/Containerfile /images/*/.dockerignore

# The tag that replaces the images of Redis, Valkey and Bitnami.
FROM scratch AS compat
COPY --from=build /images/image-compat/ /
LABEL org.opencontainers.image.title="Larder" \
      org.opencontainers.image.description="Larder with a shell, as a replacement for the images of Redis and Valkey" \
      org.opencontainers.image.version="0.9.0" \
      org.opencontainers.image.licenses="(MIT OR Apache-2.0) AND GPL-2.0-only AND GPL-3.0-or-later"
WORKDIR /data
VOLUME /data
EXPOSE 6379
ENV LARDER_BASE_CONFIG=/etc/larder/larder.conf
# The container starts as root. With this variable, a server takes over its folder, changes its user, and reads the variables of the
# other images.
ENV LARDER_COMPAT_IMAGE=yes
ENTRYPOINT ["/usr/local/bin/docker-entrypoint.sh"]
CMD ["redis-server"]

# The tag for production, which is the default target. The program is linked statically, so it needs only CA certificates.
FROM scratch AS production
COPY --from=build /images/image/usr /usr
COPY --from=build /images/image/etc/ssl /etc/ssl
COPY --chown=999:999 --from=build /images/image/etc/larder /etc/larder
COPY --chown=999:999 --from=build /images/image/data /data
LABEL org.opencontainers.image.title="Larder" \
      org.opencontainers.image.description="A distributed cache that speaks the protocol of Redis" \
      org.opencontainers.image.version="0.9.0" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
USER 999:999
WORKDIR /data
VOLUME /data
EXPOSE 6379
# For the links redis-server, valkey-server and keydb-server, which Kubernetes runs without the entry point.
ENV LARDER_BASE_CONFIG=/etc/larder/larder.conf
# Arguments of `docker run` are further options. The name of one of those servers, a configuration file, or both may come first.
ENTRYPOINT ["/usr/bin/larder", "server", "/etc/larder/larder.conf"]
