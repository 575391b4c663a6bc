# syntax=docker/dockerfile:1
# Both images, for who has a container engine. From the top of the checkout:
#   docker build -f images/Dockerfile --target tiderace -t tiderace .
#   docker build -f images/Dockerfile --target tiderace-operator -t tiderace-operator .
# The files of an image are those that images/build chooses, so that both ways give the same.
FROM rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends binutils ca-certificates cmake g++ git libssl-dev make perl pkg-config python3 zlib1g-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# What /v1/version says: docker build --build-arg TIDERACE_COMMIT=$(git rev-parse HEAD)
ARG TIDERACE_COMMIT=
ENV CARGO_TARGET_DIR=/target TIDERACE_COMMIT=$TIDERACE_COMMIT

FROM build AS build-worker
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/target \
    cargo build --locked --release --bin tiderace && images/build tiderace --rootfs /rootfs

FROM build AS build-operator
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/target \
    cargo build --locked --release --bin tiderace-operator && images/build tiderace-operator --rootfs /rootfs

FROM scratch AS tiderace
COPY --from=build-worker /rootfs/ /
ENV PATH=/usr/local/bin SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt HOME=/tmp
USER 65532:65532
EXPOSE 8080 8443
ENTRYPOINT ["/usr/local/bin/tiderace"]
CMD ["serve"]

FROM scratch AS tiderace-operator
COPY --from=build-operator /rootfs/ /
ENV PATH=/usr/local/bin SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt HOME=/tmp
USER 65532:65532
EXPOSE 8080 9443
ENTRYPOINT ["/usr/local/bin/tiderace-operator"]
