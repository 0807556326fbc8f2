#!/bin/sh
# Usage: tools/with_servers.sh FOLDER COMMAND…
# Run a command such as pytest, and make its tests use the server programs in FOLDER. For example, those of Redis are in
# FOLDER/redis/bin. For a server without such a subfolder, the tests use the one installed on the system.
set -eu

folder=$(cd "$1" && pwd)
shift
for engine in redis postgres mysql etcd zookeeper; do
    if [ -d "$folder/$engine/bin" ]; then
        export "HOLDFAST_$(echo "$engine" | tr '[:lower:]' '[:upper:]')_PROGRAMS=$folder/$engine/bin"
    fi
done
exec "$@"
