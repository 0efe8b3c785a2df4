"""The Debian package, the image, the wheel, the compose file, the systemd unit and the monitoring files."""

import configparser
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile

from kubelet import NETWORK
from release import CHART, EVERSTEP, ROOT, VERSION

PACKAGING = ROOT / "packaging"
IMAGE = f"everstep:{VERSION}"


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=180, **options).stdout


def service():
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(PACKAGING / "everstep.service")
    return unit["Service"]


def version_with_system_libraries(program):
    """Runs a program with the distribution's libraries alone, not with those of this machine's compiler."""
    loader = run("patchelf", "--print-interpreter", program).strip()
    assert run("patchelf", "--print-rpath", program).strip() == ""
    return run(loader, "--inhibit-cache", program, "version", env={})


def test_the_debian_package_starts_with_its_dependencies(tmp_path):
    environment = os.environ | {"EVERSTEP_PACKAGES": str(tmp_path), "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    run(ROOT / "scripts/package", "deb", env=environment)
    (package,) = tmp_path.glob(f"everstep_{VERSION}_*.deb")
    depends = run("dpkg-deb", "--field", package, "Depends").split(", ")
    assert {name.split()[0] for name in depends} == {"libc6", "libgcc-s1", "passwd"}
    run("dpkg-deb", "--extract", package, tmp_path / "root")
    assert version_with_system_libraries(tmp_path / "root/usr/bin/everstep") == run(EVERSTEP, "version")


def test_the_image_has_its_name_for_both_stores_of_docker(tmp_path):
    run(ROOT / "scripts/package", "image", env=os.environ | {"EVERSTEP_PACKAGES": str(tmp_path)})
    archive = tmp_path / f"everstep-{VERSION}-image.tar"
    # The format of the classic store. Copying it compares the layers with their digests.
    run("skopeo", "--insecure-policy", "copy", f"docker-archive:{archive}:{IMAGE}", f"dir:{tmp_path}/loaded")
    config = json.loads(run("skopeo", "inspect", "--config", f"oci-archive:{archive}"))
    assert config["config"]["Entrypoint"] == ["/usr/bin/everstep"]
    with tarfile.open(archive) as files:
        (image,) = json.load(files.extractfile("./index.json"))["manifests"]
    assert image["annotations"]["io.containerd.image.name"] == f"docker.io/library/{IMAGE}"


def test_the_wheel_serves_the_test_environment_of_the_manual(tmp_path):
    run(ROOT / "scripts/package", "wheel", env=os.environ | {"EVERSTEP_PACKAGES": str(tmp_path)})
    (wheel,) = tmp_path.glob(f"everstep-{VERSION}-*.whl")
    run(sys.executable, "-m", "pip", "install", "--no-index", "--prefix", tmp_path / "env", wheel)
    (packages,) = tmp_path.glob("env/lib/*/site-packages")
    (scratch := tmp_path / "scratch").mkdir()
    options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(packages), "TMPDIR": str(scratch)}}
    assert version_with_system_libraries(tmp_path / "env/bin/everstep") == run(EVERSTEP, "version")
    assert run(sys.executable, "-m", "everstep", "version", **options) == run(EVERSTEP, "version")
    (example,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/development.md").read_text(), re.DOTALL)
    (tmp_path / "test_greeting.py").write_text(example)
    assert "1 passed" in run(sys.executable, "-m", "pytest", "test_greeting.py", **options)
    assert not list(scratch.iterdir())


def test_the_manual_the_compose_file_and_the_chart_name_this_image():
    for file in (ROOT / "docs/install.md", PACKAGING / "compose.yaml"):
        text = file.read_text()
        assert set(re.findall(r"(?<= )everstep:[\w.]+", text)) == {IMAGE}, file
        assert set(re.findall(r"everstep-(\S+)-image.tar", text)) == {VERSION}, file
    assert f"appVersion: {VERSION}\n" in (CHART / "Chart.yaml").read_text()


def test_systemd_knows_every_line_of_the_unit(tmp_path):
    text = (PACKAGING / "everstep.service").read_text()
    (tmp_path / "everstep.service").write_text(text.replace("/usr/bin/everstep", shutil.which("true")))
    command = ["systemd-analyze", "verify", "--man=no", tmp_path / "everstep.service"]
    assert "everstep.service" not in run(*command, stderr=subprocess.STDOUT)


def test_the_unit_may_write_where_the_manual_keeps_backups_and_the_audit_log():
    unit = service()
    writable = [path.lstrip("-") for path in unit["ReadWritePaths"].split()]
    writable += [f"/var/lib/{name}" for name in unit["StateDirectory"].split()] + [f"/var/log/{unit['LogsDirectory']}"]
    manual = "".join(page.read_text() for page in (ROOT / "docs").glob("*.md"))
    paths = re.findall(r"(?<![\w/:-])/[\w/.-]*(?:backups|audit)[\w/.-]*", manual)
    assert any("backups" in path for path in paths) and any("audit" in path for path in paths)
    for path in paths:
        assert any(f"{path}/".startswith(f"{folder}/") for folder in writable), path


def test_systemd_does_not_restart_a_removed_node(tmp_path):
    def start(node):
        host, join = f"{NETWORK}.{node}", f'join = ["{NETWORK}.1:7234"]' if node > 1 else ""
        config = tmp_path / f"{node}.toml"
        config.write_text(
            f'node_id = {node}\ndata_dir = "{tmp_path}/{node}"\n{join}\n'
            f'[listen]\napi = "{host}:7233"\npeer = "{host}:7234"\n'
        )
        nodes.append(subprocess.Popen([EVERSTEP, "server", "--init", "--config", config]))
        return nodes[-1]

    nodes, code = [], int(service()["RestartPreventExitStatus"])
    try:
        start(1)
        second = start(2)
        for verb in ("join", "remove"):
            run(EVERSTEP, "cluster", verb, "2", "--address", f"{NETWORK}.1:7234", "--timeout", "60")
        assert second.wait(60) == code
        assert start(2).wait(60) == code
        shutil.rmtree(tmp_path / "2")
        start(2)
        run(EVERSTEP, "cluster", "join", "102", "--address", f"{NETWORK}.1:7234", "--timeout", "60")
        assert start(1).wait(60) == 1, "other failures, like a port in use, lead to a restart"
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def test_every_alert_is_tested_and_explained():
    rules = (PACKAGING / "monitoring/alerts.yml").read_text()
    alerts = set(re.findall(r"alert: (\w+)", rules))
    assert alerts == set(re.findall(r'alertname="(\w+)"', (PACKAGING / "monitoring/alerts_test.yml").read_text()))
    assert alerts == set(re.findall(r"^\| `(Everstep\w+)`", (ROOT / "docs/monitoring.md").read_text(), re.MULTILINE))
