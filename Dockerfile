# The image for the workers, the console, the ledger installation job, the git server and the fake providers.
FROM python:3.15.3-slim-trixie AS build
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore \
    PIP_CONSTRAINT=/src/constraints.txt PIP_BUILD_CONSTRAINT=/src/constraints.txt
WORKDIR /src
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY rescind rescind
COPY rescind_dev rescind_dev
# The packages after the `app` group are for the fake providers: the sandbox, mail, stripe and ecs services.
RUN python -m venv --without-pip /opt/rescind \
    && python -m pip --python /opt/rescind/bin/python install --group app aiosmtpd fastapi flask flask-cors localstripe "moto[s3]" psutil .

FROM python:3.15.3-slim-trixie
# Workers verify the SSH signatures of operators with ssh-keygen.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends git openssh-client \
    && rm -rf /var/lib/apt/lists/* \
    && python -m pip uninstall --yes --root-user-action=ignore pip \
    && groupadd --gid 10001 rescind \
    && useradd --uid 10001 --gid 10001 --no-create-home --shell /usr/sbin/nologin rescind \
    # A new named volume inherits the owner of its mount point.
    && install --directory --owner=rescind --group=rescind /data /srv/git
COPY --from=build /opt/rescind /opt/rescind
ENV PATH=/opt/rescind/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
WORKDIR /app
COPY worker.py starter.py README.md ./
COPY command_line command_line
COPY workflows workflows
COPY activities activities
COPY plans plans
COPY embedded embedded
COPY demo demo
COPY docs/reports/conformance docs/reports/conformance
COPY deploy/worker_health.py deploy/worker_health.py
USER 10001:10001
HEALTHCHECK --interval=60s --timeout=30s --start-period=60s --retries=3 CMD ["python", "deploy/worker_health.py"]
CMD ["python", "worker.py"]
