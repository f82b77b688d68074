"""Uses each file of `cargo xtask release` as someone without the repository would.

Usage: published.py FOLDER

The caller must be in a network namespace of its own, because the README's cluster has fixed ports.
"""

import hashlib
import json
import platform
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path
from typing import Any

from sandbox import ip

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
ELF_MACHINES = {"amd64": 62, "arm64": 183}


def one(folder: Path, pattern: str) -> Path:
    (file,) = folder.glob(pattern)
    return file


def output(*words: object, cwd: Path | None = None) -> str:
    done = subprocess.run(list(map(str, words)), cwd=cwd, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def member(archive: tarfile.TarFile, name: str) -> bytes:
    file = archive.extractfile(name)
    assert file, name
    return file.read()


def records(release: Path) -> dict[str, Any]:
    """Checks that the checksums and the provenance cover all other files, and returns the parameters of the build."""
    digests = {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in release.iterdir() if file.name != "SHA256SUMS"}
    assert {line.split()[1]: line.split()[0] for line in (release / "SHA256SUMS").read_text().splitlines()} == digests
    provenance = one(release, "*.provenance.json")
    statement = json.loads(provenance.read_text())
    del digests[provenance.name]
    assert {subject["name"]: subject["digest"]["sha256"] for subject in statement["subject"]} == digests
    components = {component["name"]: component for component in json.loads(one(release, "*.cdx.json").read_text())["components"]}
    assert {"rustls", "md-5", "tikv-jemalloc-sys", "bash-static", "busybox-static"} <= set(components) and "proptest" not in components
    with tarfile.open(one(release, "*-shell-sources.tar.gz")) as sources:
        descriptions = [Path(name).name for name in sources.getnames() if name.endswith(".dsc")]
    for shell in "bash", "busybox":
        # Neither the epoch nor the number of a rebuild is a part of a source package's name.
        version = components[f"{shell}-static"]["version"].split(":")[-1].split("+b")[0]
        assert f"{shell}_{version}.dsc" in descriptions, descriptions
    return statement["predicate"]["buildDefinition"]["externalParameters"]


def images(release: Path, version: str, architectures: set[str], source: str | None) -> None:
    for suffix in "", "-compat":
        with tarfile.open(release / f"larder-{version}{suffix}.oci.tar") as archive:

            def path(descriptor: dict[str, str]) -> str:
                return f"blobs/{descriptor['digest'].replace(':', '/')}"

            (index,) = json.loads(member(archive, "index.json"))["manifests"]
            entries = json.loads(member(archive, path(index)))["manifests"]
            assert sorted(entry["platform"]["architecture"] for entry in entries) == sorted(architectures)
            for entry in entries:
                manifest = json.loads(member(archive, path(entry)))
                labels = json.loads(member(archive, path(manifest["config"])))["config"]["Labels"]
                assert labels["org.opencontainers.image.version"] == version and labels["org.opencontainers.image.revision"]
                assert labels.get("org.opencontainers.image.source") == source
                with tarfile.open(fileobj=archive.extractfile(path(manifest["layers"][0]))) as layer:
                    for name in ["larder", "bash", "busybox"] if suffix else ["larder"]:
                        assert member(layer, f"usr/bin/{name}")[18] == ELF_MACHINES[entry["platform"]["architecture"]], name


def readme_cluster(release: Path, folder: Path) -> None:
    output("tar", "-xf", one(release, f"larder-*-{platform.machine()}-linux.tar.gz"), "--strip-components=1", cwd=folder)
    output("./larder", "up", "--detach", cwd=folder)
    try:
        assert output("./larder", "cli", "set", "greeting", "hello", cwd=folder) == "OK\n"
        assert "3 nodes, 1 shard" in output("./larder", "cluster", "status", cwd=folder)
    finally:
        output("./larder", "down", cwd=folder)


def main(path: str) -> None:
    release = Path(path)
    version = one(release, "*.cdx.json").name.removeprefix("larder-").removesuffix(".cdx.json")
    parameters = records(release)
    architectures = {ARCHITECTURES[file.name.split("-")[2]] for file in release.glob("larder-*-linux.tar.gz")}
    for architecture in architectures:
        for name in "larder", "larder-tools":
            assert output("dpkg-deb", "--field", release / f"{name}_{version}_{architecture}.deb", "Architecture").strip() == architecture
    images(release, version, architectures, parameters["source"])
    secrets = "--set=auth.existingSecret=login,nodes.existingSecret=nodes"
    assert f"{parameters['image'] or 'larder'}:{version}" in output("helm", "template", release / f"larder-{version}.tgz", secrets)
    assert "larder_cache/__init__.py" in zipfile.ZipFile(one(release, "larder_cache-*.whl")).namelist()
    ip("link set lo up")
    with tempfile.TemporaryDirectory(prefix="larder-published-") as name:
        folder = Path(name)
        output("tar", "-xf", release / f"larder-cache-{version}.tgz", cwd=folder)
        output("node", "-e", "require('./package')", cwd=folder)
        output("tar", "-xf", release / f"larder-{version}-manual.tar.gz", f"larder-{version}-manual/index.html", cwd=folder)
        readme_cluster(release, folder)
    print(f"{len(list(release.iterdir()))} files for {' and '.join(sorted(architectures))}: passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
