#!/bin/sh
# Downloads HubSpot's Singularity scheduler from the machine's Maven repository: install-singularity.sh FOLDER
set -eu
mkdir -p "$1"
cd "$1"
mvn --batch-mode --quiet dependency:copy -Dartifact=com.hubspot:SingularityService:1.5.0:jar:shaded -DoutputDirectory=.
mv SingularityService-*.jar singularity.jar
# Its ZooKeeper client does not work on Debian's Java 17.
micromamba create --yes --quiet --prefix "$PWD/java" --override-channels --channel conda-forge openjdk=8
