# From the project's root: docker build -f tuning/containers/Dockerfile -t quorate .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked && mkdir /data

FROM debian:bookworm-slim
COPY --from=build /src/target/release/quorate /usr/local/bin/quorate
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /src/LICENSE /src/NOTICES /usr/share/doc/quorate/
COPY --from=build --chown=10001:10001 /data /data
USER 10001:10001
WORKDIR /data
VOLUME /data
# A container's name may resolve only after it has started.
ENV QUORATE_CLIENT__LISTEN=0.0.0.0:7001
ENV QUORATE_PEER__LISTEN=0.0.0.0:7101
ENV QUORATE_ADMIN__LISTEN=0.0.0.0:7201
# A bundle sets placement.cores = "auto". That would pin within a cpuset, which may be a pool that other containers share.
ENV QUORATE_PLACEMENT__PIN=false
EXPOSE 7001 17001 7101 7101/udp 7201
ENTRYPOINT ["quorate"]
CMD ["install", "/run/secrets/bundle", "--dir", "/data", "--run"]
