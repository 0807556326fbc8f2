#!/bin/sh
# Install the servers, the browser, Wine and the network tools for the tests. The tests start these themselves, so no
# system service is started, now or at boot.
set -eu

policy=/usr/sbin/policy-rc.d
before=$policy.before-holdfast
mark="# written by holdfast while it installs test servers: no service may start"
log=/dev/null

# Each line has a command or file that shows that the server is installed, its package, and any service to disable.
servers="
redis-server                        redis-server          redis-server
redis-sentinel                      redis-sentinel        redis-sentinel
/usr/share/java/zookeeper.jar       libzookeeper-java
java                                default-jre-headless
etcd                                etcd-server           etcd
etcdctl                             etcd-client
/usr/lib/postgresql/*/bin/postgres  postgresql            postgresql
/usr/*bin/pgbouncer                 pgbouncer             pgbouncer
/usr/*bin/nutcracker                nutcracker            nutcracker
memcached                           memcached             memcached
mariadbd                            mariadb-server        mariadb
/usr/bin/chromium*                  chromium
ps                                  procps
kube-apiserver                      kubernetes-server
mongod                              mongodb
minio                               minio-server
dynalite                            dynalite
consul                              consul
promtool                            prometheus            prometheus
"
# `make test-windows` needs Wine, which runs programs for x86-64 only on that processor.
if [ "$(uname -sm)" = "Linux x86_64" ]; then
    servers="$servers
wine                                wine
"
    # Debian packages Wine's preloader separately. Without it, a process fails to start (error 1359) whenever Linux
    # happens to put its heap at an address that Windows reserves.
    [ ! -e /etc/debian_version ] || servers="$servers
/usr/lib/wine/wine*-preloader       wine64-preloader
"
fi
# `make test-network` builds a network out of Linux's namespaces.
if [ "$(uname -s)" = Linux ]; then
    servers="$servers
ip                                  iproute2
/usr/*bin/nft                       nftables              nftables
unshare                             util-linux
openssl                             openssl
"
    # A test of costs counts the instructions of Redis.
    servers="$servers
valgrind                            valgrind
"
fi

say() { echo "holdfast: $*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }
is_there() {
    for sign in $1; do # unquoted, so that the shell expands wildcards
        has "$sign" || [ -e "$sign" ] && return 0
    done
    case $1 in
    redis-server) has valkey-server ;;
    mariadbd) has mysqld || [ -x /usr/sbin/mariadbd ] ;;
    *) false ;;
    esac
}
missing() {
    echo "$servers" | while read -r sign package _; do
        [ -z "$sign" ] || is_there "$sign" || printf '%s ' "$package"
    done
}

cannot() {
    say "not installed: $(missing)"
    say "$1"
    exit 1
}

restore() {
    [ "$log" = /dev/null ] || rm -f "$log"
    if [ -e "$before" ]; then
        mv -f "$before" "$policy"
    else
        rm -f "$policy"
    fi
}

# Keep Debian packages from starting their services, by installing a policy-rc.d script until this script exits.
no_service_starts() {
    # Back up the existing policy, unless it contains $mark. In that case a killed run left it behind, and the original
    # is already in $before.
    if [ -e "$policy" ] && ! grep -qF "$mark" "$policy"; then
        mv -f "$policy" "$before"
    fi
    trap restore EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
    printf '#!/bin/sh\n%s\nexit 101\n' "$mark" >"$policy"
    chmod 755 "$policy"
}

stay_off_at_boot() {
    if has systemctl; then
        systemctl disable --quiet "$1.service" >/dev/null 2>&1 || true
    elif has deb-systemd-helper; then
        deb-systemd-helper disable "$1.service" >/dev/null 2>&1 || true
    fi
    update-rc.d "$1" disable >/dev/null 2>&1 || true
}

install_from_conda() { # install_from_conda PACKAGE PROGRAM [OPTION]: put the program into /usr/local/bin
    has micromamba || {
        echo "$1 comes from conda-forge: install micromamba first (https://mamba.readthedocs.io)"
        return 1
    }
    folder=$(mktemp -d)
    MAMBA_ROOT_PREFIX=$folder/root micromamba create --yes --quiet ${3:-} --prefix "$folder/$1" \
        --channel conda-forge --override-channels "$1" &&
        copy_with_libraries "$folder/$1/bin/$2" "/usr/local/lib/holdfast-servers/$1" &&
        ln -sf "/usr/local/lib/holdfast-servers/$1/bin/$2" /usr/local/bin/ && installed=0 || installed=1
    rm -rf "$folder"
    return $installed
}

copy_with_libraries() { # copy_with_libraries PROGRAM FOLDER: the program looks for its libraries in ../lib
    mkdir -p "$2/bin" "$2/lib" && install -m 755 "$1" "$2/bin/" || return 1
    { ldd "$1" 2>/dev/null || true; } | while read -r _ _ library _; do
        case $library in "${1%/bin/*}"/*) install -m 644 "$library" "$2/lib/" || return 1 ;; esac
    done
}

install_from_npm() { # install_from_npm PACKAGE: its program goes into /usr/local/bin
    has npm || apt-get install -qq -y --no-install-recommends -o DPkg::Lock::Timeout=300 npm || return 1
    npm install --global --prefix /usr/local --ignore-scripts --no-audit --no-fund "$1"
}

install_package() {
    case $1 in # the packages named here are not in Debian
    kubernetes-server) install_from_conda "$1" kube-apiserver --no-deps ;;
    mongodb) install_from_conda "$1" mongod ;;
    minio-server) install_from_conda "$1" minio --no-deps ;;
    consul) install_from_conda "$1" consul --no-deps ;;
    dynalite) install_from_npm "$1" ;;
    *) apt-get install -qq -y --no-install-recommends -o DPkg::Lock::Timeout=300 "$1" ;;
    esac
}

wanted=$(missing)
if [ -z "$wanted" ]; then
    say "all servers are installed"
    exit 0
fi
if has apt-get; then
    [ "$(id -u)" = 0 ] || cannot "To install them, without their services: sudo make servers"
elif has brew; then
    cannot "To install them: brew install redis zookeeper etcd postgresql pgbouncer memcached   (none starts by itself)"
else
    cannot "Install them with your package manager."
fi

say "installing, without starting services: $wanted"
no_service_starts
export DEBIAN_FRONTEND=noninteractive
log=$(mktemp)
apt-get update -qq >"$log" 2>&1 || true # on failure, try the existing package lists
for package in $wanted; do # one at a time, so that an unavailable package does not block the others
    if ! install_package "$package" >>"$log" 2>&1; then
        cat "$log" >&2
        failed="${failed:-}$package "
    fi
done
echo "$servers" | while read -r _ package service; do
    case " $wanted" in *" ${package:-none} "*) [ -z "$service" ] || stay_off_at_boot "$service" ;; esac
done
[ -z "${failed:-}" ] || cannot "could not be installed (see above): $failed"
