# One stage for each image that the project would pull, named after that image. `../images.py` supplies the files.
FROM stand-in-debian AS debian
COPY debs /opt/debs
RUN echo 'deb [trusted=yes] file:/opt/debs ./' >/etc/apt/sources.list
# conda-forge's Python and PostgreSQL work only at the paths where they were installed, which are usually below /root.
RUN chmod 755 /root

# Like the official image, it has the pip that comes with Python, no compiler and no bytecode.
FROM debian AS python
ARG PYTHON_PREFIX
COPY python ${PYTHON_PREFIX}
COPY wheels /opt/wheels
RUN rm -rf ${PYTHON_PREFIX}/lib/python3.*/site-packages/* \
    && ${PYTHON_PREFIX}/bin/python -m ensurepip \
    && find ${PYTHON_PREFIX} -name '*.pyc' -delete \
    && ln -s ${PYTHON_PREFIX}/bin/python ${PYTHON_PREFIX}/bin/python3 /usr/local/bin \
    && printf '[global]\nno-index = true\nfind-links = /opt/wheels\n' >/etc/pip.conf
CMD ["python3"]

FROM debian AS postgres-programs
ARG POSTGRES_PREFIX
COPY postgres ${POSTGRES_PREFIX}
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:${POSTGRES_PREFIX}/bin

FROM postgres-programs AS postgres
RUN useradd --system --uid 999 --user-group postgres && install -d -o postgres -m 1777 /var/lib/postgresql
COPY postgres.sh /
ENV PGDATA=/var/lib/postgresql/18/docker LANG=C.UTF-8
VOLUME /var/lib/postgresql
STOPSIGNAL SIGINT
ENTRYPOINT ["bash", "/postgres.sh"]
CMD ["postgres"]

# The remaining images are based on Alpine, whose `sh` and `wget` come from BusyBox.
FROM postgres-programs AS alpine
RUN apt-get update \
    && apt-get install --yes --no-install-recommends busybox nginx socat \
    && ln -s busybox /usr/bin/wget \
    && ln -sf busybox /usr/bin/sh

FROM alpine AS admin-tools
RUN useradd --uid 1000 --create-home temporal
COPY --chmod=755 temporal temporal-sql-tool /usr/local/bin/
USER temporal

FROM admin-tools AS server
COPY temporal.sh /
CMD ["bash", "/temporal.sh"]

# The stand-in server has a Web UI of its own.
FROM admin-tools AS ui
CMD exec socat "TCP-LISTEN:$TEMPORAL_UI_PORT,fork,reuseaddr" "TCP:${TEMPORAL_ADDRESS%:*}:8080"

FROM alpine AS versitygw
COPY minio /usr/local/bin/
COPY versitygw.sh /
ENTRYPOINT ["bash", "/versitygw.sh"]
