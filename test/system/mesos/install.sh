#!/bin/sh
# Installs a real Apache Mesos 1.11.0 for the end-to-end tests, two folders below the checkout: install.sh .build/mesos
#
# The PyPI package mesos.scheduler contains a complete libmesos, built in 2020. Its dependencies on
# the OpenSSL, curl and Python of that time are replaced by stubs, because the tests use no TLS,
# fetcher or Python.
set -eu
source=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1/download"
cd "$1"

# pip unpacks the package and then fails, because it has no setup.py. Only the unpacked files are needed.
TMPDIR=$PWD/download python3 -m pip download --quiet --no-deps --no-clean --dest download \
  'mesos.scheduler===1.11.0.linux-x86_64' >download/log 2>&1 || true
library=$(find download -name _scheduler.so | head -n 1)
[ -n "$library" ] || { cat download/log >&2; exit 1; }
mv "$library" libmesos.so

# empty LIBRARY VERSION…: builds a stub library with every symbol that libmesos imports from these
# versions.
empty() {
  library=$1
  shift
  : >empty.map
  echo 'typedef long any;' >empty.c
  for version in "$@"; do
    names=$(objdump -T libmesos.so | awk -v wanted="($version)" '/UND/ && $(NF - 1) == wanted { print $NF }')
    for name in $names; do echo "any $name(void) { return 1; }"; done >>empty.c
    { echo "$version {"; for name in $names; do echo "  $name;"; done; echo '};'; } >>empty.map
  done
  gcc -shared -fPIC -w -o "$library" empty.c "-Wl,-soname,$library,--version-script=empty.map"
}
empty libcurl.so.4 CURL_OPENSSL_3
empty libssl.so.1.0.0 OPENSSL_1.0.0 OPENSSL_1.0.1 OPENSSL_1.0.2
empty libcrypto.so.1.0.0 OPENSSL_1.0.0 OPENSSL_1.0.1 OPENSSL_1.0.2

nm -D libmesos.so | awk '$1 == "U" && $2 ~ /^_?Py/ { print "long " $2 "[64];" }' >python.c
gcc -c -w -o python.o python.c
g++ -O1 -w -rdynamic -o mesos "$source/mesos.cpp" python.o -L. -l:libmesos.so \
  "-Wl,--unresolved-symbols=ignore-in-shared-libs,--disable-new-dtags,-rpath,$PWD"
ln -sf mesos mesos-containerizer
cat >mesos-executor <<'END'
#!/bin/sh
checkout=$(dirname "$0")/../..
exec "$checkout/node_modules/.bin/node" "$checkout/test/system/mesos/executor-main.ts" "$@"
END
chmod +x mesos-executor
ln -sf mesos-executor mesos-default-executor
ln -sf mesos-executor mesos-docker-executor
rm -rf download empty.* python.*
