#!/bin/sh
# Installs kube-proxy, its API server and etcd from conda-forge: install-kubernetes.sh FOLDER
set -eu
micromamba create --yes --quiet --prefix "$PWD/$1" --override-channels --channel conda-forge \
  kubernetes-node=1.34 kubernetes-server=1.34 etcd
