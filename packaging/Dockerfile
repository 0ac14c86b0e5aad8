# An image that joins a mesh as a temporary node. docs/admin/joining.md shows how to use it.
# The build context is a directory with the program `gpuvine`.

# Any image of Debian or Ubuntu, for example one that has your programs.
ARG BASE=docker.io/library/debian:12-slim
FROM $BASE

# Nodes download data with curl. Jobs use git and Python, and torch.compile needs a C++ compiler.
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates curl g++ git python3-dev python3-venv \
 && rm -rf /var/lib/apt/lists/*
COPY gpuvine /usr/local/bin/

# NVIDIA's runtime then adds the libraries of CUDA and NVML.
ENV NVIDIA_DRIVER_CAPABILITIES=compute,utility

# Without a shell, the daemon is process 1 and gets the SIGTERM of `docker stop`.
ENTRYPOINT ["gpuvine", "up", "--no-mdns"]
CMD []
