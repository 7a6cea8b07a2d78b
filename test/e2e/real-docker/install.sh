#!/bin/sh
# Unpacks Debian's Docker, and a busybox for images: install.sh .build/docker
# Nothing is installed on this host: the package would start a daemon and change the firewall.
set -eu
rm -rf "$1.draft"
mkdir -p "$1.draft"
(
  cd "$1.draft"
  apt-get download -qq -o APT::Sandbox::User=root docker.io containerd runc busybox-static
  for package in *.deb; do dpkg-deb -x "$package" .; done
  rm ./*.deb
)
rm -rf "$1"
mv "$1.draft" "$1" # last: who finds it finds all
