#!/bin/sh
# Usage: tools/server_versions.sh FOLDER [NAME]
# Install the newest and the oldest supported versions of the servers that holdfast works with. Each gets its own
# folder, such as FOLDER/newest/redis/bin. Servers that are already installed there are skipped.
# With a NAME such as newest/redis, install only that server.
set -eu

mkdir -p "$1"
root=$(cd "$1" && pwd)
only=${2:-}

say() { echo "holdfast: $*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }

# install METHOD NAME ARGUMENT: install one server into $root/NAME. METHOD is one of the three functions below. If it
# fails, remove the incomplete folder and add NAME to $failed.
install() {
    how=$1 name=$2
    shift 2
    [ "${only:-$name}" = "$name" ] || return 0
    [ ! -e "$root/$name/bin" ] || return 0
    say "installing $name"
    if ! "$how" "$root/$name" "$@" >"$root/log" 2>&1; then
        tail -n 20 "$root/log" >&2
        rm -rf "${root:?}/$name"
        failed="${failed:-} $name"
    fi
}

conda() { # conda FOLDER PACKAGE
    micromamba create --yes --quiet --prefix "$1" --channel conda-forge --override-channels "$2"
}

maven() { # maven FOLDER VERSION: download ZooKeeper, and the dependencies that it marks as "provided"
    mkdir -p "$1"
    cat >"$1/pom.xml" <<END
<project><modelVersion>4.0.0</modelVersion><groupId>local</groupId><artifactId>local</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>$2</version></dependency>
    <dependency><groupId>io.dropwizard.metrics</groupId><artifactId>metrics-core</artifactId><version>4.1.12.1</version></dependency>
    <dependency><groupId>org.xerial.snappy</groupId><artifactId>snappy-java</artifactId><version>1.1.10.5</version></dependency>
  </dependencies>
</project>
END
    mvn --quiet --batch-mode --file "$1/pom.xml" -DoutputDirectory="$1/jars" \
        org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies && mv "$1/jars" "$1/bin"
}

module() { # module FOLDER VERSION: build etcd from its Go module, since conda-forge has only 3.4
    conda "$1/go" go-nocgo || return
    cat >"$1/main.go" <<END
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
END
    (
        cd "$1" && export PATH="$1/go/bin:$PATH" CGO_ENABLED=0 && unset GOROOT
        go mod init local && go get "go.etcd.io/etcd/server/v3/etcdmain@v$2" && go build -o bin/etcd main.go
    )
}

case $only in
    "") programs="micromamba mvn" ;;
    */zookeeper) programs=mvn ;;
    *) programs=micromamba ;;
esac
for program in $programs; do
    has "$program" || missing="${missing:-} $program"
done
if [ -n "${missing:-}" ]; then
    say "these programs are needed to install the servers:$missing"
    exit 1
fi
install conda newest/postgres postgresql
install conda newest/mysql mysql-server
install conda newest/redis redis-server
install conda valkey/redis valkey-server
install module newest/etcd 3.7.5
install maven newest/zookeeper 3.9.6
install conda oldest/postgres postgresql=12
install conda oldest/mysql mysql-server=8.0.19
install conda oldest/redis redis-server=6.2
install conda oldest/etcd etcd=3.4
install maven oldest/zookeeper 3.5.3-beta
[ -z "${failed:-}" ] || { say "could not be installed (see above):$failed"; exit 1; }
[ -z "$only" ] || [ -e "$root/$only/bin" ] || { say "there is no server named $only; try newest/redis"; exit 1; }
