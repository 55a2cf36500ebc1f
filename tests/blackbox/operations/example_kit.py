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
    """The specification of the pod of a StatefulSet, Deployment, Job, CronJob or Pod. None for other objects."""
    return template_of(workload).get("spec")


def template_of(workload):
    """The metadata and the specification of that pod. Empty for other objects."""
    if workload["kind"] == "Pod":
        return workload
    spec = workload.get("spec", {})
    return spec.get("jobTemplate", {"spec": spec})["spec"].get("template", {})


def selects(selector, workload):
    """Whether the pods of a workload have all the labels of a selector."""
    return selector.items() <= template_of(workload).get("metadata", {}).get("labels", {}).items()


def expand(text, variables):
    """Replaces $(NAME) and $$, as Kubernetes does in a container's command, arguments and variables."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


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

    def __init__(self, image, directory, password):
        super().__init__(image, directory, password)
        self.pods = {}
        self.secrets = {} if password is None else {"slotwise": {"password": password}}

    def up(self, *examples):
        """Applies directories of deploy/kubernetes."""
        self.apply([one for example in examples for one in kustomize(example)])

    def add_pods(self, objects):
        """Gives the pods of each StatefulSet their addresses and names."""
        services = [one for one in objects if one["kind"] == "Service"]
        for one in objects:
            if one["kind"] == "StatefulSet":
                domain = one["spec"]["serviceName"]
                service_names = [service["metadata"]["name"] for service in services if selects(service["spec"]["selector"], one)]
                for number in range(one["spec"]["replicas"]):
                    name = f"{one['metadata']['name']}-{number}"
                    self.pods[name] = pod_of(one)
                    self.connect(name, self.new_address(), f"{name}.{domain}", f"{name}.{domain}.shop.svc", *service_names)

    def apply(self, objects):
        """Starts the pods, runs each Job and CronJob once, and waits until all pods are ready."""
        self.add_pods(objects)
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
                self.finish(self.start_once(one))

    def start_once(self, workload):
        """Starts the only container of a Pod, a Job or a CronJob."""
        name = workload["metadata"]["name"]
        pod = pod_of(workload)
        if name not in self.addresses:
            self.connect(name, self.new_address())
        [container] = pod["containers"]
        return self.run_in(name, pod, container)

    def environment(self, name, container):
        fields = {"metadata.name": name, "metadata.namespace": "shop", "status.podIP": self.addresses[name]}
        env = {}
        for variable in container.get("env", ()):
            if "value" in variable:
                env[variable["name"]] = expand(variable["value"], env)
            elif field := variable["valueFrom"].get("fieldRef"):
                env[variable["name"]] = fields[field["fieldPath"]]
            else:
                source = variable["valueFrom"]["secretKeyRef"]
                if source["name"] in self.secrets or not source.get("optional"):
                    env[variable["name"]] = self.secrets[source["name"]][source["key"]]
        return env

    def directory_of(self, name, pod, volume_name):
        """The directory that stands in for a volume of a pod. Its files belong to root and to group 0, which is the pods' fsGroup."""
        volume = next((one for one in pod.get("volumes", ()) if one["name"] == volume_name), {})
        directory = self.volume(f"{volume_name}-{name}", 0, 0o2775)
        if secret := volume.get("secret"):
            for key, text in self.secrets[secret["secretName"]].items():
                if not (directory / key).exists():  # another container of the pod may be reading it
                    (directory / key).write_text(text)
                    (directory / key).chmod(secret.get("defaultMode", 0o644))
        return directory

    def run_in(self, name, pod, container):
        env = self.environment(name, container)
        arguments = [expand(word, env) for word in container.get("args", ())]
        command = [expand(word, env) for word in container.get("command", ())]
        volumes = {mount["mountPath"]: self.directory_of(name, pod, mount["name"]) for mount in container.get("volumeMounts", ())}
        return self.run(name, volumes, arguments, env, entrypoint=command, uid=pod["securityContext"]["runAsUser"])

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
