# SPDX-License-Identifier: Apache-2.0
# The image for the manifests and the Compose file in deploy/: docker build --tag NAME .
ARG PYTHON_VERSION=3.15

FROM python:${PYTHON_VERSION}-slim AS build
ARG EXTRAS=server,metrics,postgres
COPY . /source
RUN python -m venv /opt/dthreading \
    && /opt/dthreading/bin/pip install --no-cache-dir --constraint /source/constraints.txt "/source[${EXTRAS}]"

FROM python:${PYTHON_VERSION}-slim
# The base image has no bytecode, which its user could not write: each command would compile the standard library again.
RUN python -m compileall -q -x '/tests?/' "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# The manifests run as this user; OpenShift chooses another, of group 0. A new volume gets the folder's owner and mode.
RUN useradd --uid 1000 --user-group --create-home --home-dir /var/lib/dthreading dthreading \
    && chgrp 0 /var/lib/dthreading && chmod g=u /var/lib/dthreading
COPY --from=build /opt/dthreading /opt/dthreading
ENV PATH=/opt/dthreading/bin:$PATH
USER 1000:1000
WORKDIR /var/lib/dthreading
# Clients and other replicas; metrics and probes.
EXPOSE 7450 9450
ENTRYPOINT ["dthreading-server"]
