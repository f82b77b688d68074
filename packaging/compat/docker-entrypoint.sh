#!/bin/sh
# Runs the container's command. Options or a configuration file in place of a command are for the server.
case ${1:--} in
-* | *.conf) exec redis-server "$@" ;;
*) exec "$@" ;;
esac
