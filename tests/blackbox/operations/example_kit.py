"""Runs the Compose files and Kubernetes manifests of deploy/ unchanged, as containers of the image in network namespaces.

It stands in for Docker Compose and the kubelet, as far as the examples use them. Needs root.
"""

import os
import re
from contextlib import ExitStack

import programs
import yaml
from image_kit import Container
from network_kit import Network
from support import ROOT, WAIT_SECONDS_MIN, wait_until

DEPLOY = ROOT / "deploy"


def documents(*parts):
    """All objects of a YAML file."""
    return [document for document in yaml.safe_load_all(DEPLOY.joinpath(*parts).read_text()) if document]


def kustomize(example):
    """The objects that `kubectl apply -k` sends for a directory of deploy/kubernetes."""
    [kustomization] = documents("kubernetes", example, "kustomization.yaml")
    objects = []
    for resource in kustomization["resources"]:
        objects += documents("kubernetes", example, resource) if resource.endswith(".yaml") else kustomize(f"{example}/{resource}")
    for patch in kustomization.get("patches", ()):
        [target] = [one for one in objects if {"kind": one["kind"], "name": one["metadata"]["name"]} == patch["target"]]
        for change in yaml.safe_load(patch["patch"]):
            assert (change["op"], change["path"]) == ("add", "/spec/template/spec/containers/0/args/-"), "teach this function the patch"
            pod_of(target)["containers"][0]["args"].append(change["value"])
    return objects


def pod_of(workload):
    """The pod of a StatefulSet, Job or CronJob. None for other objects."""
    spec = workload.get("spec", {})
    return spec.get("jobTemplate", {"spec": spec})["spec"].get("template", {}).get("spec")


class Example(ExitStack):
    """Containers with volumes, on one network with name resolution. A `password` of None is not set at all."""

    def __init__(self, image, directory, password):
        super().__init__()
        self.image, self.dir, self.password = image, directory, password
        self.network, self.namespaces, self.addresses, self.containers = Network(), {}, {}, {}
        self.aliases = {}
        self.env = {}  # added to the environment of every container
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.hosts.chmod(0o644)

    def __enter__(self):
        try:
            self.network.open()
        except OSError as problem:
            self.network.close()
            programs.skip(f"cannot create network namespaces: {problem}")
        self.callback(self.network.close)
        return self

    def connect(self, name, address, *aliases):
        self.addresses[name], self.aliases[name] = address, aliases
        self.namespaces[name] = self.network.hosts[self.network.add(address)][0]
        with self.hosts.open("a") as hosts:
            print(address, name, *aliases, file=hosts)

    def swap_addresses(self, one, other):
        """Two stopped containers get each other's address at their next start."""
        for table in (self.addresses, self.namespaces):
            table[one], table[other] = table[other], table[one]
        lines = [" ".join((address, name, *self.aliases[name])) for name, address in self.addresses.items()]
        self.hosts.write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))

    def volume(self, name, owner, mode):
        path = self.dir / name
        if not path.exists():
            path.mkdir()
            os.chown(path, owner, 0)
            path.chmod(mode)
        return path

    def run(self, host, volumes, arguments, env, **options):
        return self.enter_context(Container(self.image, {**volumes, "/etc/hosts": self.hosts}, *arguments, network=self.namespaces.get(host),
                                            env=[f"{name}={value}" for name, value in (self.env | env).items()], **options))

    @staticmethod
    def finish(container):
        assert container.process.wait(2 * WAIT_SECONDS_MIN) == 0, container.log

    def wait_for(self, name, check):
        def passes():
            assert self.containers[name].process.poll() is None, self.containers[name].log
            return check()
        wait_until(passes, 30, f"{name} to be healthy")

    def cli(self, name, *words):
        """The output of redis-cli in a container, with the container's environment. With an empty REDISCLI_AUTH it follows no redirection."""
        without = ("env", "-u", "REDISCLI_AUTH") if self.password == "" else ()
        return self.containers[name].execute(*without, "redis-cli", *words).stdout.strip()

    def is_open(self, name, port=6379):
        """Whether the server answers without a password."""
        reply = self.containers[name].shell(f"env -u REDISCLI_AUTH redis-cli -p {port} ping")
        assert reply == "PONG" or reply.startswith("NOAUTH"), reply
        return reply == "PONG"


class Compose(Example):
    """REDISCLI_AUTH is the password."""

    def up(self, *files):
        """Does what `docker compose up --wait` does, and fails where it would."""
        self.services = {}
        for file in files:
            for name, service in documents(file)[0]["services"].items():
                self.services.setdefault(name, {}).update(service)
        for number, (name, service) in enumerate(self.services.items()):
            networks = service.get("networks")
            fixed = isinstance(networks, dict) and next(iter(networks.values()))["ipv4_address"]
            subnet = next(iter(self.addresses.values()), "172.30.9.0").rpartition(".")[0]
            if service.get("network_mode") != "none":
                self.connect(name, fixed or f"{subnet}.{200 + number}")
        awaited = set()
        for name, service in self.services.items():  # the files list a service after those that it depends on
            if isinstance(service.get("depends_on"), dict):
                for other, need in service["depends_on"].items():
                    if need["condition"] == "service_healthy":
                        self.wait_until_healthy(other)
                    else:
                        assert need["condition"] == "service_completed_successfully"
                        self.finish(self.containers[other])
                        awaited.add(other)
            self.start(name)
        for name in self.services:
            if name not in awaited:
                self.wait_until_healthy(name)

    def interpolate(self, text):
        known = {"$$": "$", "${REDISCLI_AUTH:-}": self.password or ""}
        return re.sub(r"\$(\$|\{.*?\}|\w+)", lambda found: known[found[0]], text)

    def start(self, name):
        service, env = self.services[name], {}
        for entry in service.get("environment", ()):
            variable, is_assigned, value = entry.partition("=")
            value = self.interpolate(value) if is_assigned else {"REDISCLI_AUTH": self.password}[variable]
            if value is not None:
                env[variable] = value
        mounts = [entry.split(":") for entry in service.get("volumes", ())]
        volumes = {path: self.volume(volume, *((999, 0o775) if path == "/data" else (0, 0o755))) for volume, path in mounts}
        self.containers[name] = self.run(name, volumes, map(self.interpolate, service["command"]), env)

    def is_healthy(self, name):
        kind, script = self.services[name]["healthcheck"]["test"]
        assert kind == "CMD-SHELL"
        return self.containers[name].execute("sh", "-c", self.interpolate(script)).returncode == 0

    def wait_until_healthy(self, name):
        self.wait_for(name, lambda: self.is_healthy(name))


class Kubernetes(Example):
    """The key "password" of the Secret "slotwise" is the password. The namespace is "shop"."""

    def up(self, *examples):
        """Starts the pods, runs each Job and CronJob once, and waits until all pods are ready."""
        objects = [one for example in examples for one in kustomize(example)]
        self.pods = {}
        for one in objects:
            if one["kind"] == "StatefulSet":
                service = one["spec"]["serviceName"]
                for number in range(one["spec"]["replicas"]):
                    name = f"{one['metadata']['name']}-{number}"
                    self.pods[name] = pod_of(one)
                    self.connect(name, self.new_address(), f"{name}.{service}", f"{name}.{service}.shop.svc", service)
        for name in self.pods:
            self.start(name)
        self.run_jobs(objects, "Job")
        for name in self.pods:
            self.wait_until_healthy(name)
        self.run_jobs(objects, "CronJob")

    def new_address(self):
        return f"172.30.9.{len(self.network.hosts) + 1}"

    def run_jobs(self, objects, kind):
        for one in objects:
            if one["kind"] == kind:
                name, pod = one["metadata"]["name"], pod_of(one)
                self.connect(name, self.new_address())
                self.finish(self.run_in(name, pod, pod["containers"][0]))

    def run_in(self, name, pod, container):
        fields = {"metadata.name": name, "metadata.namespace": "shop", "status.podIP": self.addresses[name]}
        env = {}
        for variable in container.get("env", ()):
            if field := variable["valueFrom"].get("fieldRef"):
                env[variable["name"]] = fields[field["fieldPath"]]
            else:
                assert variable["valueFrom"] == {"secretKeyRef": {"name": "slotwise", "key": "password", "optional": True}}
                if self.password is not None:
                    env[variable["name"]] = self.password

        def expand(key):
            return [re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", word) for word in container.get(key, ())]

        volumes = {mount["mountPath"]: self.volume(f"{mount['name']}-{name}", 0, 0o2775) for mount in container.get("volumeMounts", ())}
        return self.run(name, volumes, expand("args"), env, entrypoint=expand("command"), uid=pod["securityContext"]["runAsUser"])

    def start(self, name):
        pod = self.pods[name]
        for container in pod.get("initContainers", ()):
            self.finish(self.run_in(name, pod, container))
        self.containers[name] = self.run_in(name, pod, pod["containers"][0])
        for sidecar in pod["containers"][1:]:
            self.containers[f"{name}/{sidecar['name']}"] = self.run_in(name, pod, sidecar)

    def wait_until_healthy(self, name):
        container, probe = self.containers[name], self.pods[name]["containers"][0]["readinessProbe"]
        if "exec" in probe:
            self.wait_for(name, lambda: container.execute(*probe["exec"]["command"]).returncode == 0)
        else:
            self.wait_for(name, lambda: " 200 OK" in container.http(self.addresses[name], probe["httpGet"]["path"]))
