"""Helpers shared by these scripts: our programs, Debian's packages, and a network of namespaces."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LATE = 75


def report(kind, error, trace):
    """Gives a timeout its own exit code, so that CI repeats a late run and never a wrong one."""
    sys.__excepthook__(kind, error, trace)
    if isinstance(error, (TimeoutError, subprocess.TimeoutExpired)) or getattr(error, "returncode", 0) == LATE:
        sys.exit(LATE)


sys.excepthook = report


def build(program, profile="dev"):
    """Builds a program and the command `quorate`. Returns their directory."""
    command = ["program"]
    if profile != "dev":
        command = ["build", "-q", "--profile", profile, "--workspace", "--features", "quorate-tokio/cli", "--bin"]
    subprocess.run([os.environ.get("CARGO", "cargo"), *command, program, "--bin", "quorate"], cwd=ROOT, check=True)
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / ("debug" if profile == "dev" else profile)


def install(*packages):
    lacking = [it for it in packages if subprocess.run(["dpkg", "-s", it], capture_output=True).returncode]
    if lacking:
        print("installs", *lacking, flush=True)
        subprocess.run(["apt-get", "update", "-qq"], check=True)
        subprocess.run(["apt-get", "install", "-y", "-qq", "--no-install-recommends", *lacking],
                       check=True, env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
                       stdout=subprocess.DEVNULL)


def run(*command, check=True, **more):
    return subprocess.run(command, check=check, capture_output=True, text=True, **more).stdout


def until(what, condition, patience=90):
    end = time.monotonic() + patience
    while time.monotonic() < end:
        found = condition()
        if found:
            return found
        time.sleep(0.05)
    raise TimeoutError(f"waited {patience} s until {what}")


def signal_all(numbers, what):
    for number in numbers:
        try:
            os.kill(number, what)
        except ProcessLookupError:
            pass


class Network:
    """A namespace for each node, and a bridge between them."""

    def __init__(self, name, number, nodes):
        self.name, self.number, self.nodes = name, number, nodes
        self.apart = f"{name}-apart"

    def space(self, node):
        return f"{self.name}{node}"

    def address(self, node):
        return f"10.213.{self.number}.{node}"

    def __enter__(self):
        # Remove the namespaces that a killed run has left behind.
        self.__exit__()
        run("ip", "link", "add", self.name, "type", "bridge")
        run("ip", "addr", "add", f"{self.address(254)}/24", "dev", self.name)
        run("ip", "link", "set", self.name, "up")
        for node in self.nodes:
            space = self.space(node)
            run("ip", "netns", "add", space)
            run("ip", "link", "add", space, "type", "veth", "peer", "name", "eth0", "netns", space)
            run("ip", "link", "set", space, "master", self.name, "up")
            run("ip", "-n", space, "addr", "add", f"{self.address(node)}/24", "dev", "eth0")
            run("ip", "-n", space, "link", "set", "eth0", "up")
            run("ip", "-n", space, "link", "set", "lo", "up")
        return self

    def __exit__(self, *_):
        self.kill(*self.nodes)
        for node in self.nodes:
            # Deleting the namespace would remove the link too, but only a little later.
            run("ip", "link", "del", self.space(node), check=False)
            run("ip", "netns", "del", self.space(node), check=False)
        for bridge in self.name, self.apart:
            run("ip", "link", "del", bridge, check=False)

    def processes(self, node):
        return [int(it) for it in run("ip", "netns", "pids", self.space(node), check=False).split()]

    def kill(self, *nodes):
        """Kills the nodes together. They freeze first, so that none fails over for another."""
        while left := [it for node in nodes for it in self.processes(node)]:
            signal_all(left, signal.SIGSTOP)
            signal_all(left, signal.SIGKILL)
            time.sleep(0.05)

    def cut(self, node, cuts=True):
        run("ip", "link", "set", self.space(node), "down" if cuts else "up")

    def split(self, nodes):
        """Partitions these nodes from all others."""
        run("ip", "link", "add", self.apart, "type", "bridge")
        run("ip", "link", "set", self.apart, "up")
        for node in nodes:
            run("ip", "link", "set", self.space(node), "master", self.apart)

    def heal(self):
        for node in self.nodes:
            run("ip", "link", "set", self.space(node), "master", self.name)
        run("ip", "link", "del", self.apart)
