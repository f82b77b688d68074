#!/bin/sh
# Puts Debian 13's redis-rb and phpredis into target/languages. They run on the Ruby and PHP of Debian 12, whose own are years older.
# apt gets a folder of its own, so the system's packages stay as they are.
set -eu
folder=$(cd "$(dirname "$0")/../../.." && pwd)/target/languages
[ -e "$folder/redis.so" ] && exit 0
rm -rf "$folder"
mkdir -p "$folder/lists/partial" "$folder/parts"
cd "$folder"
for kind in deb deb-src; do
    echo "$kind [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main"
done > sources.list
touch status
private_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$folder/sources.list" -o Dir::Etc::SourceParts="$folder/parts" -o Dir::State::Lists="$folder/lists" \
        -o Dir::State::Status="$folder/status" -o Dir::Cache="$folder" -o APT::Sandbox::User="$(id -un)" "$@"
}
private_apt update
private_apt download ruby-redis ruby-redis-client ruby-connection-pool
private_apt source --download-only php-redis
rm -r lists
for package in ./*.deb; do
    dpkg-deb --extract "$package" ruby
done
mkdir phpredis
tar -C phpredis -xf php-redis_*.orig.tar.*
cd phpredis/redis-*
# shellcheck disable=SC2046 # The flags are several words.
cc -shared -fPIC -w -D_GNU_SOURCE -DCOMPILE_DL_REDIS -I. $(php-config --includes) ./*.c -o "$folder/redis.so"
