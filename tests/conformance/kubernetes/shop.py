"""An application in a namespace of its own, which the checks delete, and the judgement whether it works."""

import base64
import collections

from api import Api, collection
from nodes import is_ready

# The API version and the resource of each kind.
KINDS = {
    "ConfigMap": ("v1", "configmaps"), "ControllerRevision": ("apps/v1", "controllerrevisions"),
    "Deployment": ("apps/v1", "deployments"), "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Job": ("batch/v1", "jobs"), "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"), "Pod": ("v1", "pods"),
    "ReplicaSet": ("apps/v1", "replicasets"), "Secret": ("v1", "secrets"), "Service": ("v1", "services"),
    "ServiceAccount": ("v1", "serviceaccounts"), "StatefulSet": ("apps/v1", "statefulsets"),
}
# Their controllers may replace these at any time.
REPLACEABLE = ["EndpointSlice", "Pod"]
DEFINITIONS = collection("apiextensions.k8s.io/v1", "customresourcedefinitions")
STORAGE = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}


class Shop:
    """`group` is the API group of its custom resource, `Database`."""

    def __init__(self, api: Api, name: str, group: str = "example.com") -> None:
        self.api, self.name, self.definition = api, name, f"databases.{group}"
        self.kinds = {**KINDS, "Database": (f"{group}/v1", "databases")}
        api("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        if not api.find(f"{DEFINITIONS}/{self.definition}"):
            schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
            api("POST", DEFINITIONS, {"metadata": {"name": self.definition}, "spec": {
                "group": group, "scope": "Namespaced", "names": {"plural": "databases", "kind": "Database"},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}})

    def path(self, kind: str, name: str = "") -> str:
        return collection(*self.kinds[kind], self.name) + (name and f"/{name}")

    def create(self, kind: str, name: str, owner: dict | None = None, **fields: object) -> dict:
        metadata: dict = {"name": name}
        if owner:
            metadata["ownerReferences"] = [{"apiVersion": owner["apiVersion"], "kind": owner["kind"],
                                            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
                                            "controller": True, "blockOwnerDeletion": True}]
        return self.api("POST", self.path(kind),
                        {"apiVersion": self.kinds[kind][0], "kind": kind, "metadata": metadata, **fields})

    def add_everything(self) -> None:
        self.add_web()
        self.add_database("orders")
        self.add_claim("data")
        self.add_secret("token")
        self.create("ConfigMap", "settings", data={"shop": self.name})
        self.create("StatefulSet", "queue", spec=workload("queue", 2))
        job = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "migrate", "command": ["true"]}]}
        self.create("Job", "migrate", spec={"template": {"spec": job}})

    def add_web(self) -> None:
        self.create("Deployment", "web", spec=workload("web", 2))
        self.create("Service", "web", spec={"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]})

    def add_database(self, name: str) -> None:
        """No operator runs, so nothing but an undo brings back what the Database owns."""
        database = self.create("Database", name, spec={"gigabytes": 5})
        self.create("Deployment", name, database, spec=workload(name, 1))
        self.add_secret(f"{name}-password", database)

    def add_secret(self, name: str, owner: dict | None = None) -> None:
        self.create("Secret", name, owner, data={"text": base64.b64encode(f"{self.name}/{name}".encode()).decode()})

    def add_claim(self, name: str) -> None:
        volume, size = f"{self.name}-{name}", {"storage": "1Gi"}
        self.api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": volume}, "spec": {
            **STORAGE, "capacity": size, "csi": {"driver": "example.com", "volumeHandle": volume}}})
        self.create("PersistentVolumeClaim", name,
                    spec={**STORAGE, "volumeName": volume, "resources": {"requests": size}})

    def roll_out(self, image: str, replicas: int = 2) -> None:
        self.api("PATCH", self.path("Deployment", "web"), {"spec": workload("web", replicas, image)})


class Survey:
    """The objects of some shops at one time."""

    def __init__(self, shops: list[Shop]) -> None:
        api = shops[0].api
        # The objects of each namespace, by kind and name.
        self.objects: dict[str, dict[tuple[str, str], dict]] = {shop.name: {} for shop in shops}
        for kind, resource in {pair for shop in shops for pair in shop.kinds.items()}:
            for item in api.items(collection(*resource)):
                self.objects.get(item["metadata"]["namespace"], {})[kind, item["metadata"]["name"]] = item
        namespaces, definitions, self.volumes, self.addresses = (
            {item["metadata"]["name"]: item for item in api.items(path)} for path in
            ["/api/v1/namespaces", DEFINITIONS, "/api/v1/persistentvolumes", "/apis/networking.k8s.io/v1/ipaddresses"])
        for shop in shops:
            for kind, name, found in [("Namespace", shop.name, namespaces), ("CRD", shop.definition, definitions)]:
                if name in found:
                    self.objects[shop.name][kind, name] = found[name]

    def of_kind(self, shop: str, kind: str) -> list[dict]:
        return [item for (its_kind, _), item in self.objects[shop].items() if its_kind == kind]

    def differences(self, before: "Survey", shop: str) -> list[str]:
        """The objects that are not what they were. A finished Job must not have run again."""
        def identities(survey: Survey) -> dict:
            return {key: (item["metadata"]["uid"], item["metadata"].get("ownerReferences"), item.get("spec"),
                          item.get("data"), item["status"].get("succeeded") if key[0] == "Job" else None)
                    for key, item in survey.objects[shop].items() if key[0] not in REPLACEABLE}

        old, new = identities(before), identities(self)
        return [f"{shop}: {' '.join(key)} is {'lost' if key not in new else 'changed' if key in old else 'new'}"
                for key in sorted(old | new) if old.get(key) != new.get(key)]

    def faults(self, shop: str) -> list[str]:
        """The objects that do not work."""
        return [f"{shop}: {kind} {name} does not work: {item.get('status')}"
                for (kind, name), item in self.objects[shop].items() if not self.works(shop, kind, item)]

    def works(self, shop: str, kind: str, item: dict) -> bool:
        name, spec, status = item["metadata"]["name"], item.get("spec"), item.get("status")
        if "deletionTimestamp" in item["metadata"]:
            return False
        # A status returns with its object, so it is no proof that the pods exist.
        pods = [pod for pod in self.of_kind(shop, "Pod") if pod["metadata"].get("labels", {}).get("app") == name]
        match kind:
            case "Deployment" | "StatefulSet":
                counts = {len(pods), sum(map(is_ready, pods)), *map(status.get, ["readyReplicas", "updatedReplicas"])}
                is_current = status.get("observedGeneration") == item["metadata"]["generation"]
                return is_current and counts == {spec["replicas"]}
            case "Job":
                return status.get("succeeded") == 1
            case "PersistentVolumeClaim":
                volume = self.volumes[spec["volumeName"]]
                return (status["phase"] == volume["status"]["phase"] == "Bound"
                        and volume["spec"]["claimRef"]["uid"] == item["metadata"]["uid"])
            case "Service":
                served = collections.Counter(
                    endpoint["targetRef"]["uid"] for part in self.of_kind(shop, "EndpointSlice")
                    if part["metadata"]["labels"]["kubernetes.io/service-name"] == name
                    for endpoint in part["endpoints"] or [] if endpoint["conditions"]["ready"])
                holder = self.addresses.get(spec["clusterIP"], {}).get("spec", {}).get("parentRef", {})
                return (served == collections.Counter(pod["metadata"]["uid"] for pod in pods)
                        and (holder.get("namespace"), holder.get("name")) == (shop, name))
            case "Namespace":
                made_by_controllers = {("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")}
                return status["phase"] == "Active" and made_by_controllers <= self.objects[shop].keys()
        return True


def faults(shops: list[Shop], before: Survey | None = None) -> list[str]:
    """What does not work in the shops, or differs from an earlier survey."""
    now = Survey(shops)
    return [fault for shop in shops
            for fault in [*(now.differences(before, shop.name) if before else []), *now.faults(shop.name)]]


def workload(name: str, replicas: int, image: str = "app:1") -> dict:
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": image}]}}
    return {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
