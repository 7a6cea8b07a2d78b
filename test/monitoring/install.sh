#!/bin/sh
# Unpacks Debian's Prometheus: install.sh .build/prometheus
# Nothing is installed on this host: the package would start a service.
set -eu
rm -rf "$1.draft"
mkdir -p "$1.draft"
(
  cd "$1.draft"
  unpack() {
    apt-get download -qq -o APT::Sandbox::User=root "$1"
    dpkg-deb -x "$1"_*.deb .
    rm ./*.deb
  }
  unpack prometheus
  [ -e usr/bin/promtool ] || unpack promtool # a separate package after Debian 12
)
rm -rf "$1"
mv "$1.draft" "$1" # last: who finds it finds all
