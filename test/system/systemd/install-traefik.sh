#!/bin/sh
# Installs Traefik from conda-forge: install-traefik.sh FOLDER
set -eu
micromamba create --yes --quiet --prefix "$PWD/$1" --override-channels --channel conda-forge traefik=3.7.1
