"""Runs `install-deps.sh` on simulated systems, whose PATH has only the programs of each test."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from programs import ROOT

REAL = "bash sh dirname sed cut sort grep paste comm tee chmod rm env find ln mkdir cat"
FAKE = "cargo clang++ pkg-config cc c++ ar make curl flock pgbouncer redis-cli openssl setpriv git"
# The script gets its own system directories, so that it cannot change this machine.
ISOLATED = """for directory in /usr/sbin /etc/systemd; do mount -t tmpfs none $directory; done
mkdir -p /etc/systemd/system/multi-user.target.wants
ln -s /lib/systemd/system/own.service /etc/systemd/system/multi-user.target.wants
HOME=$1 PATH=$1 "$1/bash" scripts/install-deps.sh "$2"
status=$?; ls /usr/sbin /etc/systemd/system/*.wants | grep -v :; exit $status"""


class Setup(unittest.TestCase):
    def setUp(self):
        self.bin = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in REAL.split():
            (self.bin / name).symlink_to(shutil.which(name))
        for name in [*FAKE.split(), "redis-server"]:
            self.fake(name, "")
        self.fake("clang", "echo $0")
        self.fake("id", "echo 0")
        self.fake("uname", "echo Linux x86_64")
        self.fake("rustc", "echo rustc 1.100.0")

    def fake(self, name, script):
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def install(self, target="test"):
        shell = ["sh", "-c", ISOLATED, "sh", self.bin, target]
        command = ["unshare", "--map-root-user", "--mount", *shell]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    def assert_fails_with(self, message, target="test"):
        result = self.install(target)
        self.assertEqual((result.returncode, result.stderr.count("\n")), (1, 1), result.stderr)
        self.assertIn(message, result.stderr)

    def test_programs_on_the_path_are_accepted(self):
        self.fake("apt-get", "exit 1")
        self.fake("dpkg-query", "exit 1")
        result = self.install()
        self.assertEqual((result.returncode, result.stderr), (0, ""))

    def test_other_system_is_pointed_to_the_container_image(self):
        self.fake("uname", "echo Darwin arm64")
        self.assert_fails_with("this is Darwin arm64. Use the container image")

    def test_old_or_missing_rust_is_reported(self):
        for script, found in ("echo rustc 1.89.0", "1.89.0"), ("exit 127", "none"):
            self.fake("rustc", script)
            self.assert_fails_with(f"or later, but found {found}.")

    def test_old_or_missing_node_is_reported_instead_of_installed(self):
        for script, found in ("echo v24.19.0", "v24.19.0"), ("exit 127", "none"):
            self.fake("node", script)
            for target in "package", "lint", "system":
                self.assert_fails_with(f"Node.js 26 or later with npm, but found {found}.", target)

    def test_one_message_names_everything_that_is_missing(self):
        self.fake("clang", "echo libzstd.a")
        (self.bin / "redis-server").unlink()
        self.assert_fails_with("libzstd-dev (with libzstd.a) redis-server")

    def test_list_is_shown_if_sudo_refuses(self):
        for name, script in ("id", "echo 1000"), ("sudo", "exit 1"), ("apt-get", ""):
            self.fake(name, script)
        (self.bin / "redis-server").unlink()
        self.assert_fails_with("root access: redis-server")

    def test_only_new_services_are_disabled_even_if_the_installation_fails(self):
        server, unit = self.bin / "redis-server", self.bin / "systemd/system/redis.service"
        unit.parent.mkdir(parents=True)
        unit.touch()
        listing = (
            f"echo installed own; [ -e {server} ] && s=installed; echo ${{s:-config-files}} redis"
        )
        self.fake(
            "dpkg-query",
            f'case "$*" in --show*) {listing} ;; "--listfiles redis") echo {unit} ;; esac',
        )
        for status in 0, 100:
            server.unlink()
            enable = f"ln -s {unit} /etc/systemd/system/multi-user.target.wants"
            install = f"ln -s sh {server}; {enable}; exit {status}"
            self.fake("apt-get", f'[ "$1" = update ] || {{ {install}; }}')
            result = self.install()
            self.assertEqual((result.returncode, result.stdout.split()), (status, ["own.service"]))
