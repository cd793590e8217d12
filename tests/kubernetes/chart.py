"""Runs Helm with Granary's chart."""

import json
import pathlib
import subprocess

import yaml

CHART = pathlib.Path(__file__).parents[2] / "deploy/helm/granary"
CERT_MANAGER = ["cert-manager.io/v1"]


class HelmError(Exception):
    pass


def helm(cluster, *arguments, values=None):
    """The output of a command. The keys of `values` are paths, such as `nodes.count`."""
    flags = [f"--set-json={path}={json.dumps(value)}" for path, value in (values or {}).items()]
    done = subprocess.run(["helm", *arguments, *flags], env=cluster.environment, capture_output=True, text=True,
                          timeout=600)
    if done.returncode != 0:
        raise HelmError(done.stdout + done.stderr)
    return done.stdout


def render(cluster, values=None, namespace="default", chart=CHART, apis=()):
    """The chart's objects by `Kind/name`. The cluster need not run."""
    flags, values = [f"--api-versions={api}" for api in apis], {"trial": True, **(values or {})}
    objects = yaml.safe_load_all(helm(cluster, "template", "granary", chart, "-n", namespace, *flags, values=values))
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in objects if it}
