# An image with only the program from the Debian package. Build it in the project's folder:
#   cargo xtask package
#   docker build --file deploy/docker/Dockerfile --tag twinsite target/package
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS package
COPY twinsite_*.deb /package/
RUN dpkg-deb --extract /package/twinsite_*.deb /package/files

FROM ${BASE}
# Public authorities, for Redis over TLS and for providers' APIs.
RUN test -x /usr/sbin/update-ca-certificates || { apt-get update \
 && apt-get install --yes --no-install-recommends ca-certificates \
 && rm --recursive /var/lib/apt/lists/*; }
COPY --from=package /package/files/usr/bin/twinsite /usr/bin/twinsite
# The node refuses a reload in a container, which would end with the former process.
ENV container=docker
ENTRYPOINT ["/usr/bin/twinsite"]
CMD ["--help"]
