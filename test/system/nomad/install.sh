#!/bin/sh
# Installs Nomad from conda-forge, for tests only because of its licence: install.sh FOLDER
set -eu
micromamba create --yes --quiet --prefix "$PWD/$1" --override-channels --channel conda-forge nomad=1.11.3
