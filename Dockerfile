# SPDX-License-Identifier: Apache-2.0
# The image for deploy/statefulset.yaml and deploy/deployment.yaml: docker build --tag NAME .
ARG PYTHON_VERSION=3.13

FROM python:${PYTHON_VERSION}-slim AS build
ARG EXTRAS=server,metrics,postgres
COPY . /source
RUN python -m venv /opt/dthreading \
    && /opt/dthreading/bin/pip install --no-cache-dir --constraint /source/constraints.txt "/source[${EXTRAS}]"

FROM python:${PYTHON_VERSION}-slim
# The manifests run as this user. A new volume at /var/lib/dthreading gets the folder's owner.
RUN useradd --uid 1000 --user-group --create-home --home-dir /var/lib/dthreading dthreading
COPY --from=build /opt/dthreading /opt/dthreading
ENV PATH=/opt/dthreading/bin:$PATH
USER 1000:1000
WORKDIR /var/lib/dthreading
# Clients and other replicas; metrics and probes.
EXPOSE 7450 9450
ENTRYPOINT ["dthreading-server"]
