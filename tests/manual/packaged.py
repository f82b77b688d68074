"""Holds the chart and the compose files to packaging/recommended. It reads their text, because the gate has no Helm."""

import re
from collections.abc import Iterator

from pages import ROOT

# The chart opens the Sentinel port only on request, and declares its users to `apply`.
CHART_EXCEPTIONS = {"dir", "aclfile", "sentinel-anonymous"}
# The default of a value also reaches the nodes of an earlier release during an upgrade or a rollback, and those refuse this rule.
RULE_EXCEPTIONS = {"+config|get|notify-keyspace-events"}
# A new default would take that command from the applications of existing releases.
RULE_EXCEPTIONS |= {"-migrate"}
# The image sets the first two, and Compose has one password.
IMAGE_EXCEPTIONS = {"dir", "bind", "aclfile", "masteruser"}
# compose.yaml keeps its released ports, and its one password.
COMPOSE_EXCEPTIONS = CHART_EXCEPTIONS | {"bind", "masteruser", "port", "forward-port", "reader-port", "sentinel-port"}
# Its clients connect to any node.
COMPOSE_EXCEPTIONS |= {"forward-follow-primary"}


def find(pattern: str, file: str) -> list:
    found = re.findall(pattern, (ROOT / "packaging" / file).read_text(), re.MULTILINE)
    assert found, f"{file} has nothing like {pattern}"
    return found


def differences() -> Iterator[str]:
    option, files = r"^([a-z-]+) (.*)", "helm/templates/_files.tpl"
    chart = set(find(option, files))
    for name, port in find(r"^(\w+): (\d+)$", "helm/templates/_helpers.tpl"):
        chart.add(("port" if name == "cluster" else f"{name}-port", port))
    places = [("The chart", chart, CHART_EXCEPTIONS)]
    for file, exceptions in ("compose.yaml", COMPOSE_EXCEPTIONS), ("compose-recommended.yaml", IMAGE_EXCEPTIONS):
        places.append((file, {(name, value or '""') for name, value in find(r'- --(\S+)\n +- "?([^"\n]*)', file)}, exceptions))
    for name, value in find(option, "recommended/larder.conf"):
        for place, options, exceptions in places:
            if name not in exceptions and (name, value) not in options:
                yield f"{place} lacks `{name} {value}` of packaging/recommended"
    users = {
        "default": find(r'^  rules: "(.*)"', "helm/values.yaml")[0].split(),
        "larder": re.findall(r'"([^">, ]+)"', find(r"--user, larder, (.*)", "helm/templates/nodes.yaml")[0]),
        "monitor": find(r"rules: >-\n((?: {6}.*\n)+)", files)[0].split(),
    }
    for name, rules in find(r"^user (\w+) \w+_PASSWORD (.*)", "recommended/users.acl"):
        if users.get(name) != [rule for rule in rules.split() if rule not in RULE_EXCEPTIONS]:
            yield f"The chart's rules for {name} differ from packaging/recommended"
