"""Follows deploy.md and organisations.md of docs/operating. deploy.rs runs it as root in new network, mount and process namespaces: deploy.py PART BINARY DIR."""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ON_HOSTS, IN_CONTAINERS = (re.findall(r"```sh\n(.*?)```", part, re.DOTALL) for part in (ROOT / "docs/operating/deploy.md").read_text().split("## Containers"))
STAND_INS = {
    "ssh": 'host=$1; shift; exec nsenter -n -m -t "$(cat /mnt/$host.pid)" sh -c "cd /srv; $*"',
    "sudo": 'exec "$@"',
    "docker": "",
    "kubectl": 'if [ $1 = create ]; then to=$4; mkdir $to; shift 4; for file; do cp ${file#*=} $to; done; fi',
    "systemctl": r"""
        line() { sed -n "s/^$1=//p" /etc/systemd/system/quorate@.service | sed "s/%i/$2/; s/[$][$]/$/"; }
        case $1 in
        enable) setpriv --reuid $(line User) --regid $(line Group) --clear-groups $(line ExecStart ${3#*@}) >/srv/log 2>&1 & echo $! >/srv/pid
          until grep -q ready /srv/log; do kill -0 $! || exit; sleep .05; done ;;
        reload) MAINPID=$(cat /srv/pid) sh -c "$(line ExecReload)" ;;
        esac""",
}


def sh(script, timeout=240):
    subprocess.run(["bash", "-exc", script], check=True, timeout=timeout)


def until(command):
    sh(f"set +x; until {command}; do sleep .2; done")


def make_hosts(names):
    """Each has its own address, and its own /etc, /srv, /usr/local, /var and /run."""
    Path("hosts").write_text("127.0.0.1 localhost\n" + "".join(f"192.0.2.{at} {name}\n" for at, name in enumerate(names, 1)))
    sh("mount --bind hosts /etc/hosts; ip link add net type bridge; ip addr add 192.0.2.254/24 dev net; ip link set net up")
    for at, name in enumerate(names, 1):
        sh(f"mkdir -p {name}/{{etc/systemd/system,srv,usr/local,var/lib,run/secrets}}; cp /etc/{{passwd,group,hosts,login.defs}} {name}/etc")
        script = f"for it in srv usr/local run var etc; do mount -n --bind {name}/$it /$it; done; echo up; exec sleep infinity"
        host = subprocess.Popen(["unshare", "-n", "-m", "sh", "-ec", script], stdout=subprocess.PIPE)
        assert host.stdout.readline() == b"up\n"
        Path(f"{name}.pid").write_text(str(host.pid))
        sh(f"ip link add to{at} type veth peer name eth0 netns {host.pid}; ip link set to{at} master net up")
        sh(f"ssh {name} 'ip addr add 192.0.2.{at}/24 dev eth0; ip link set eth0 up; ip link set lo up'")


def manual():
    make_hosts("abcxy")
    sh("".join(ON_HOSTS))
    assert sorted(path.name for path in Path("b/etc/quorate").glob("*.key")) == ["node-2.key", "node-2.tls.key"]
    assert not list(Path("ops").glob("node-*")) and Path("b/var/lib/quorate/node-2/superblock").stat().st_uid != 0
    report = json.loads(Path("bench-results/report.json").read_text())
    assert (report["protocol"], report["nodes"], report["durability"], report["errors"]) == ("raft", 3, "quorum-sync", 0), report
    assert [it["host"] for it in report["generators"]] == ["x:7300", "y:7300"]
    assert sum(it["count"] for it in report["operations"].values()) == 3000 and len(report["operations"]) == 4
    assert [bool(it["host"]["cores"] and it["resident_bytes"] and it["stages"]["sync"]["count"]) for it in report["by_node"]] == [True] * 3
    sh("[ $(redis-cli -h b -p 7001 --tls --cacert ops/ca.crt --user admin --pass $(cat ops/admin-password) DBSIZE) = 0 ]")
    assert "CPU of a:7201" in Path("flamegraph.svg").read_text()
    with tarfile.open("quorate-debug.tar") as archive:
        assert b"Missing" not in archive.extractfile("quorate-debug/README.txt").read()
    collected = Path("quorate-debug.tar").read_text()
    secrets = [path for path in [*Path("ops").iterdir(), *Path("a/etc/quorate").iterdir()] if path.suffix in (".key", ".token", ".password")]
    assert "leader_elected" in collected and "turns\"" not in collected
    assert not [path for path in secrets if max(path.read_text().split(), key=len) in collected]
    until("grep 'SIGHUP: reloaded.*log_lines.level' a/srv/log")


def organisations():
    make_hosts("abcde")
    sh("ip link set lo up")
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/operating/organisations.md").read_text(), re.DOTALL)
    checks = dict(re.findall(r"^# before (.*)\n((?:.+\n)+)", Path(__file__).with_name("organisations.sh").read_text(), re.MULTILINE))
    script = checks.pop("all")
    for block in [*blocks, "# the end\n"]:
        script += "".join(checks.pop(words) for words in list(checks) if words in block) + block
    assert not checks, checks
    sh(script, timeout=600)
    secrets = {max(path.read_text().split(), key=len): path.parent.name for org in ("acme", "bolt", "core", "dyno", "echo") for path in Path(org).iterdir() if path.suffix in (".key", ".token", ".password")}
    for path in [*Path().glob("*.toml"), *Path().glob("*.proof"), *Path().glob("*/*.org"), *Path().glob("?/etc/quorate/*")]:
        owners = {owner for secret, owner in secrets.items() if path.is_file() and secret in path.read_text()}
        assert all(path.parts[0] == owner[0] for owner in owners), (path, owners)


def container(host, words, mounts, environment):
    """Starts the image's entry point. `mounts` maps paths in the container to their sources. /var stands for /data, which the host lacks."""
    lines = [line.split(" ", 1) for line in (ROOT / "tuning/containers/Dockerfile").read_text().splitlines() if line]
    image = dict(lines)
    user, group = image["USER"].split(":")
    script = f"chown {user} /var; " + "".join(f"cp -a /mnt/{source} {path}; " for path, source in mounts.items())
    variables = [value for kind, value in lines if kind == "ENV"] + [f"{name}={value}" for name, value in environment.items()]
    command = " ".join(json.loads(image["ENTRYPOINT"]) + (words or json.loads(image["CMD"]))).replace("/data", "/var")
    return subprocess.Popen(["ssh", host, f"{script} exec setpriv --reuid {user} --regid {group} --clear-groups env {' '.join(variables)} {command}"])


def write_restart_and_read(hosts, start):
    for command, reply in [("SET k kept", "OK"), ("GET k", "kept")]:
        nodes = [start(host) for host in hosts]
        until(f"redis-cli -h {hosts[0]} -p 7001 --tls --cacert cluster/ca.crt -a $(cat cluster/client.password) {command} | grep -x {reply}")
        until("quorate ctl status --config cluster/node-1.toml")
        yield
        for node in nodes:
            node.kill()
            node.wait()


def compose():
    [file] = read_yaml("compose.yaml")
    make_hosts(file["services"])
    sh(IN_CONTAINERS[0])

    def start(host):
        service = file["services"][host]
        mounts = {f"/run/secrets/{it['target']}": file["secrets"][it["source"]]["file"] for it in service["secrets"]}
        return container(host, service.get("command"), mounts, service.get("environment", {}))

    list(write_restart_and_read(list(file["services"]), start))


def kubernetes():
    [stateful] = [it for it in read_yaml("kubernetes.yaml") if it["kind"] == "StatefulSet"]
    spec, pod = stateful["spec"], stateful["spec"]["template"]["spec"]
    first = spec["ordinals"]["start"]
    hosts = {f"{stateful['metadata']['name']}-{at}.{spec['serviceName']}.default.svc": str(at) for at in range(first, first + spec["replicas"])}
    make_hosts(hosts)
    sh(IN_CONTAINERS[1])
    for volume in pod["volumes"]:
        # As the kubelet does: links into a hidden directory, whose files belong to root and the pod's group.
        name, secret = volume["name"], volume["secret"]
        if secret.get("optional"):
            sh(f"mkdir {name}")
            continue
        sh(f"mkdir {name}; mv {secret['secretName']} {name}/..data; cd {name}; ln -s ..data/* .")
        sh(f"chgrp {pod['securityContext']['fsGroup']} {name}/*; chmod {secret['defaultMode']:o} {name}/*")

    def run(host, it):
        it = json.loads(json.dumps(it).replace("$(ID)", hosts[host]))
        mounts = {of["mountPath"]: of["name"] + (f"/..data/{of['subPathExpr']}" if "subPathExpr" in of else "/.") for of in it["volumeMounts"][1:]}
        return container(host, it["args"], mounts, {of["name"]: of.get("value", "") for of in it["env"]})

    def start(host):
        assert run(host, pod["initContainers"][0]).wait() == 0
        return run(host, node)

    [node] = pod["containers"]
    ports = {it["name"]: it["containerPort"] for it in node["ports"]}
    for _ in write_restart_and_read(list(hosts), start):
        for probe in (node[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")):
            until(f"curl -fsk {probe['scheme']}://192.0.2.2:{ports[probe['port']]}{probe['path']}")
        sh("quorate ctl profile --node 2 -t 1ms --config cluster/node-1.toml")


def read_yaml(name):
    import yaml

    return list(yaml.safe_load_all((ROOT / "tuning/containers" / name).read_text()))


assert os.getpid() == 1, "its mounts and links need namespaces of their own"
part, binary, directory = sys.argv[1:]
os.umask(0o022)
Path(directory, "bin").mkdir(parents=True)
shutil.copy(binary, Path(directory, "bin/quorate"))
for program, body in STAND_INS.items():
    Path(directory, "bin", program).write_text(f"#!/bin/sh\n{body}\n")
    Path(directory, "bin", program).chmod(0o755)
# The build directory may be closed to other users.
subprocess.run(["mount", "--bind", directory, "/mnt"], check=True)
os.chdir("/mnt")
search_path = f"/mnt/bin:{os.environ['PATH']}:/usr/sbin"
os.environ.clear()
os.environ["PATH"] = search_path
{"manual": manual, "organisations": organisations, "compose": compose, "kubernetes": kubernetes}[part]()
