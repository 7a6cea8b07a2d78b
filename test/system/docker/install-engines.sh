#!/bin/sh
# Unpacks Docker 28 or later with Compose into FOLDER/docker, and Podman into FOLDER/podman:
# install-engines.sh FOLDER
# That Docker comes from a newer Debian suite, through the machine's own mirror and with package
# lists of its own. It runs with the runc of install.sh, because the newer one needs a newer C library.
set -eu
mkdir -p "$1/apt/lists/partial" "$1/apt/archives/partial"
cd "$1/apt"
unpack() { for package in *.deb; do dpkg-deb -x "$package" "$1" && rm "$package"; done; }

# This also fetches the libraries that the machine lacks.
apt-get install --yes --quiet --download-only --reinstall --no-install-recommends \
  -o APT::Sandbox::User=root -o Debug::NoLocking=1 -o Dir::Cache::archives="$PWD/archives" \
  podman netavark crun conmon golang-github-containers-common
mv archives/*.deb .
unpack ../podman

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror forky main" >sources.list
set -- --quiet -o APT::Sandbox::User=root -o Dir::Etc::SourceList="$PWD/sources.list" \
  -o Dir::Etc::SourceParts=/dev/null -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD"
apt-get "$@" update
apt-get "$@" download docker.io docker-cli docker-compose containerd
unpack ../docker
cd ..
rm -r apt
