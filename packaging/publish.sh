#!/bin/sh
# Pushes the images and the chart of `cargo xtask release` to a registry. Log in with skopeo and Helm first.
#
#     packaging/publish.sh target/publish REGISTRY/OWNER/NAME
#
# The chart goes to REGISTRY/OWNER/charts. The output has the image's name and the digest of each tag, as NAME=VALUE.
set -eu

if [ $# != 2 ]; then
    echo "Usage: $0 FOLDER REGISTRY/OWNER/NAME" >&2
    exit 2
fi
# Registries accept no capitals, which the name of a repository may have.
image=$(echo "$2" | tr '[:upper:]' '[:lower:]')
cd "$1"
sha256sum --check --quiet SHA256SUMS >&2
version=$(sed -n 's/.* larder-\(.*\)\.cdx\.json$/\1/p' SHA256SUMS)
digest=$(mktemp)
trap 'rm -f "$digest"' EXIT

# Takes the tag with the version, the tag that follows the newest release, and the name in the output.
push() {
    for tag in "$1" "$2"; do
        skopeo copy --all --digestfile "$digest" "oci-archive:larder-$1.oci.tar" "docker://$image:$tag" >&2
    done
    echo "$3=$(cat "$digest")"
}

echo "image=$image"
push "$version" latest production
push "$version-compat" compat compat
helm push "larder-$version.tgz" "oci://${image%/*}/charts" >&2
