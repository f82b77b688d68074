#!/bin/sh
# Runs the container's command. Options or a configuration file in place of a command are for the server.
# Under the name of Bitnami's script, it asks for the defaults of that image.
case $0 in
*/run.sh) export LARDER_BITNAMI_COMMAND=yes ;;
esac
case ${1:--} in
-* | *.conf) exec redis-server "$@" ;;
*) exec "$@" ;;
esac
