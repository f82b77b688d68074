#!/bin/sh
# What `ssh HOST sudo ...` does on a machine of the stage, which has one user, no dpkg and no systemd.
set -eu
pid="$HOME/$1.pid" log="$HOME/$1.log"
shift

restart() {
    if [ -e "$pid" ]; then
        kill "$(cat "$pid")"
    fi
    # The lock is held until the former process has exited.
    exec 9>"$log.lock"
    flock 9
    : >"$log"
    $(sed -n 's|^ExecStart=/usr/bin/||p' "$HOME/packaging/larder.service") >>"$log" 2>&1 </dev/null &
    echo $! >"$pid"
    until grep -q Ready "$log"; do
        kill -0 $! || { cat "$log"; exit 1; }
        sleep 0.1
    done
}

case "$*" in
"sudo apt-get install -y ./larder.deb")
    echo "dir /var/lib/larder" >/etc/larder/larder.conf
    restart
    ;;
"sudo systemctl restart larder") restart ;;
"sudo tar "* | "sudo grep "* | "sudo larder check "*)
    shift
    exec "$@"
    ;;
"sudo -u larder "*)
    shift 3
    exec "$@"
    ;;
*)
    echo "host.sh does not know: $*" >&2
    exit 1
    ;;
esac
